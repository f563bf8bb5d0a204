# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: whatsapp-2014-split-brain
description: >-
  Must fail. The flapping network of whatsapp-2014-vlan, with isolated servers that acknowledge writes alone. Writes
  held by only one server are lost after the heal.
seed: 2014
system: { kind: messaging, nodes: 3, zones: [west, east], shards: 2, inject_bug: ack-before-durable }
load:
  - send: { users: 60, devices: 2, size: 256B }
    rate: 100/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 50/s
steady_state: { for: 3s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 0s
    flap: { partition: { all_nodes: true, plane: peer }, on: 2s, off: 2500ms, times: 4 }
settle: { stable_for: 2s, timeout: 10s }
drain_timeout: 8s
expect:
  checks: all
  exit: 7
  violates: [lost-acked]
