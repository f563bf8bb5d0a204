# yaml-language-server: $schema=../scenario.schema.json
# See docs/explaining-outages.md.
version: 2
name: etcd-leader-freeze
description: The leader of etcd hangs. The others elect a new one, but clients wait for the frozen node until they time out.
system: { preset: etcd }
steps:
  - { at: 1s, freeze: leader, heal_after: 6s }
expect:
  # A follower campaigns after 1 to 2 s without a heartbeat.
  recovery: ["put.detection_stage < 4s", "put.time_to_recover < 5s"]
