# yaml-language-server: $schema=../scenario.schema.json
# Needs FUSE; check with `firedrill doctor`.
version: 2
name: etcd-power-loss
description: All three etcd nodes lose power and their unsynced writes, three times under load. Every acknowledged key survives.
background: >-
  A killed process loses none of its writes, because the kernel has them. Here each node has its own disk, which holds
  unsynced writes in memory, and a power loss drops them on all nodes between the same two writes. etcd acknowledges a
  put once a majority has synced it to the log, so only in-flight puts may be lost.
system: { preset: etcd, disk: volatile }
load:
  - put: { keys: 16, size: 256B }
    rate: 300/s
    probe: 100/s
    timeout: 2s
    retry: { attempts: 4, base: 20ms, cap: 500ms }
steps:
  - { at: 500ms, every: 7500ms, times: 3, power_loss: all, heal_after: 1s }
expect:
  # Two election rounds of at most 2 s each.
  recovery: ["put[fault:every].time_to_first_success_after_heal < 4s"]
