# yaml-language-server: $schema=../scenario.schema.json
version: 1
name: rolling-upgrade-and-rollback
about: Nodes of the first version of the protocol are updated to the second, one zone after the other and with a gate between, and then taken back; whoever directs the update is killed in the middle of it.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 3, release: "1", finalize: false }
load:
  - send: { users: 40, devices: 2, size: 256B }
    rate: 40/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 50/s
steady_state: { for: 4s, within: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    upgrade:
      to: "2"
      by: zone
      gate: { health: { require: ["send.success >= 95%"], for: 1s, within: 8s } }
      interrupt: { at: 50%, with: { kill: controller } }
      ends: completed
  - at: 25s
    rollback: { to: "1", by: 50%, gate: none }
settle: { hold: 2s, within: 12s }
drain_within: 8s
expect:
  recovery:
    - send.worst_gap < 1500ms
    - send.steady_after_heal < 6s
  slo: ["send.success >= 95%"]
  promises: all
