# yaml-language-server: $schema=../scenario.schema.json
# See docs/systems/valkey.md. The control is valkey-coordinated-failover.yaml.
version: 2
name: valkey-plain-failover
description: SENTINEL FAILOVER promotes the replica without telling the primary, whose further acknowledged writes are lost.
system:
  preset: valkey
  env: { FAILOVER_MODE: "" }
steps:
  - at: 1s
    transfer_leader: { to: { node: n2 } }
expect:
  exit: 7
  violates: [lost-acked]
