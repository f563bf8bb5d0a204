# See docs/systems/postgres.md.
version: 2
name: postgres-leader-kill
description: The primary is killed, and a standby is promoted a second later. No commit is lost, and the old primary returns as a standby.
seed: 1
system: { preset: postgres }
steps:
  - at: 1s
    kill: leader
    heal_after: 8s
  - at: 2s
    exec: { on: { node: n2 }, command: [sh, promote] }
expect:
  recovery: ["put.worst_gap < 6s"]
  checks: all
