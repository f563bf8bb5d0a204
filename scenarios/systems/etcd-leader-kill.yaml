# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: etcd-leader-kill
description: The leader of a three-node etcd is killed three times under load, and every acknowledged key survives.
background: >-
  etcd detects a dead leader only by timeout: followers wait 1000 to 2000 ms without a heartbeat before one campaigns. A
  killed leader therefore costs about that long, although its connections close within a millisecond.
system: { preset: etcd }
load:
  - put: { keys: 16, size: 256B }
    rate: 300/s
    probe: 100/s
    timeout: 2s
    retry: { attempts: 4, base: 20ms, cap: 500ms }
steps:
  # The interval is no multiple of the heartbeat. Each kill outlasts the budget, so only a failover can meet it.
  - { at: 500ms, every: 6137ms, times: 3, kill: leader, heal_after: 4200ms }
expect:
  # Two election rounds of at most 2 s each.
  recovery: ["put[fault:every].time_to_first_success < 4s"]
