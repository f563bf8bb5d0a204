# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: lossy-link
description: Some packets from the busiest leader are dropped and retransmitted. Messages are slower, but none is lost.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 2, login_limit: 400/s }
load:
  - send: { users: 60, devices: 2, size: 256B }
    rate: 100/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 50/s
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%"] }
steps:
  - at: 1s
    loss: { from: leader, to: all, percent: 5 }
    heal_after: 6s
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 10s
expect:
  recovery:
    - send.time_to_recover_after_heal < 2s
    - deliver.drained < 2s
  checks: all
