# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: open-app
description: >-
  The nodes are partitioned from each other, so nothing is sent or delivered. The app still opens and shows every user's
  conversations.
seed: 1
# As in May 2017, when the app opened but messages were neither sent nor received (S0.5).
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 2 }
load:
  - send: { users: 40, devices: 2 }
    rate: 80/s
    timeout: 2s
  - open: {}
    rate: 80/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
steady_state:
  for: 3s
  timeout: 20s
  require: ["send.success >= 99%", "send.p99 < 1s", "open.success >= 99%", "open.p99 < 1s"]
steps:
  - at: 1s
    partition: { all_nodes: true, plane: peer }
    heal_after: 8s
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 10s
expect:
  slo:
    - open.success >= 99.9%
    - open.p99 < 1s
  recovery:
    # During the partition almost no send succeeds, but the app opens for nearly all users.
    - send[fault:1-partition].goodput < 10%
    - open[fault:1-partition].goodput >= 95%
    - send.time_to_recover_after_heal < 3s
  checks: all
