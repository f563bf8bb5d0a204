# See docs/systems/patroni.md.
version: 2
name: patroni-leader-kill
description: The primary's node is killed. Patroni promotes the synchronous standby once the lock expires, and no commit is lost.
seed: 1
system: { preset: patroni }
steps:
  - at: 1s
    kill: leader
    heal_after: 40s
expect:
  # The budget is shorter than the kill, so only a failover can meet it.
  recovery: ["put.worst_gap < 38s"]
  checks: all
