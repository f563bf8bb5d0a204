# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: transfer-leader
description: Shard leaders are transferred one at a time, under write load and with a probe at 300/s. No request fails.
seed: 1
system: { kind: messaging, nodes: 3, shards: 2 }
load:
  - send: { users: 40, devices: 2, size: 256B }
    rate: 40/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 300/s
steady_state: { for: 3s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    move_leader: { shard: 0, to: any_follower }
  - at: 4s
    move_leader: { shard: 1, to: any_follower }
  - at: 7s
    move_leader: { shard: 0, to: any_follower }
  - at: 10s
    move_leader: { shard: 1, to: any_follower }
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 8s
expect:
  slo: ["send.success >= 99%"]
  operations:
    # No request fails while leaders move.
    - operation.failed < 1
    - operation.cut_over_gap < 250ms
  checks: all
