# yaml-language-server: $schema=../scenario.schema.json
version: 1
name: lossy-link
about: Some of what the busiest leader sends the others gets lost for a while and has to be sent again; messages are slower, none is lost.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 2, login_limit: 400/s }
load:
  - send: { users: 60, devices: 2, size: 256B }
    rate: 100/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 50/s
steady_state: { for: 4s, within: 20s, require: ["send.success >= 99%"] }
steps:
  - at: 1s
    loss: { from: leader, to: all, percent: 5 }
    heal_after: 6s
settle: { hold: 2s, within: 15s }
drain_within: 10s
expect:
  recovery:
    - send.steady_after_heal < 2s
    - deliver.drained < 2s
  promises: all
