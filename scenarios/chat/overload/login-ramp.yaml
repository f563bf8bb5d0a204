# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: login-ramp
description: >-
  All users log in at once, twice. The first time there is no limit, and the full queue blocks sends. The second time
  the operator ramps the logins, and senders are unaffected.
seed: 1
# One shard, so its leader does all the work, from a FIFO queue. A login is two calls, each as costly as a send. Logging
# in 150 devices is nearly 4 s of work, on a node that already spends a third of its time on sends.
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 1, capacity: 80/s, disable_protections: [admission, priorities] }
load:
  - send: { users: 75, devices: 2, size: 256B }
    rate: 24/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
steady_state: { for: 5s, timeout: 30s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 0s
    restart_clients: { share: 1 }
  # The limit is split across three nodes. The leader's share rises from 3 to 20 logins/s, which is 40 calls/s.
  - at: 20s
    ramp_logins: { from: 9/s, to: 60/s, over: 8s }
    heal_after: 18s
  - at: 21s
    restart_clients: { share: 1 }
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 15s
expect:
  recovery:
    - send[fault:1-restart_clients].downtime > 1s
    - send[fault:3-restart_clients].downtime < 1s
    - deliver[fault:3-restart_clients].time_to_recover < 20s
    - deliver.drained < 3s
  checks: all
