version: 2
name: haproxy-leader-kill
description: The primary behind HAProxy is killed. Patroni promotes a standby, HAProxy's checks find it, and no acknowledged write is lost.
system: { preset: haproxy }
steps:
  - { at: 1s, kill: db.leader, heal_after: 40s }
expect:
  recovery: ["put.worst_gap < 39s"]
