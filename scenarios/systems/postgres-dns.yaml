# See docs/isolation.md.
version: 2
name: postgres-dns
description: The primary's name is withdrawn. Nothing happens until the standbys must reconnect; then commits wait for the name.
system: { preset: postgres }
steps:
  - { at: 1s, dns: { names: leader, answer: withdrawn }, heal_after: 6s }
  - { at: 3s, reset: { from: all, to: all }, heal_after: 500ms }
expect:
  recovery: ["put.time_to_recover_after_heal < 5s"]
