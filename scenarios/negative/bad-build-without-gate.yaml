# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: bad-build-without-gate
description: >-
  Must fail. The build from bad-build-rolled-back reaches every node without a health gate, and all sends fail, as in May
  2017.
seed: 1
system: { kind: messaging, nodes: 3, shards: 3 }
load:
  - send: { users: 60, devices: 1, size: 256B }
    rate: 40/s
    retry: { attempts: 3, base: 20ms, cap: 200ms }
    timeout: 1s
    probe: 20/s
steady_state: { for: 3s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    upgrade: { to: "2-bad", gate: none }
settle: { stable_for: 2s, timeout: 10s }
drain_timeout: 4s
expect:
  slo: ["send.success >= 70%"]
  checks: [lost-acked, phantom]
  exit: 6
