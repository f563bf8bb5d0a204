version: 2
name: telemetry-tour
description: A leader kill, a total outage and a migration, so that every dashboard panel has something to show.
seed: 1
system: { kind: messaging, nodes: 4, shards: 1, replicas: 3, gateways: 1 }
load:
  - send: { users: 40, devices: 1, size: 256B }
    rate: 200/s
    retry: { attempts: 5, base: 20ms, cap: 200ms }
    timeout: 2s
# .ci/telemetry.py reads the outage from the latency bucket with the same limit.
# This runs beside a compiler, so a latency limit that is derived from the steady phase would be in doubt.
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 250ms", "deliver.p99 < 250ms"] }
steps:
  # The leader is replaced within milliseconds, so without this no attempt may be in flight when it dies.
  - at: 900ms
    delay: { from: { leader_of: { shard: 0 } }, to: all, delay: 200ms }
    heal_after: 500ms
  - at: 1s
    kill: { leader_of: { shard: 0 } }
    heal_after: 2s
  - at: 7s
    partition: { all_nodes: true, plane: peer }
    heal_after: 4s
  - at: 16s
    move_replica: { shard: 0, to: all }
settle: { stable_for: 2s, timeout: 15s }
expect: { checks: all }
