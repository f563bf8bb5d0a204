# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: whatsapp-2017-shallow-health-check
description: >-
  Must fail. Like whatsapp-2017-latest-version, with a health gate that checks only that the app opens. The build
  reaches every server, and users of the latest version cannot send.
seed: 2017
system:
  kind: messaging
  nodes: 3
  shards: 3
  cohorts:
    latest: { share_percent: 65, protocol: 2 }
    earlier: { share_percent: 35, protocol: 1 }
load:
  - send: { users: 60, devices: 1, size: 256B }
    rate: 40/s
    retry: { attempts: 3, base: 20ms, cap: 200ms }
    timeout: 1s
  - open: {}
    rate: 30/s
    retry: { attempts: 8, base: 50ms, cap: 1s }
    timeout: 2s
steady_state: { for: 3s, timeout: 20s, require: ["send.success >= 99%", "open.success >= 99%"] }
steps:
  - at: 1s
    upgrade: { to: "2-bad", batch: 33%, gate: { health: { require: ["open.success >= 95%"], for: 1s, timeout: 8s } } }
settle: { stable_for: 2s, timeout: 12s }
drain_timeout: 4s
expect:
  slo: ["send[cohort:latest].success >= 80%"]
  checks: [lost-acked, phantom]
  exit: 6
