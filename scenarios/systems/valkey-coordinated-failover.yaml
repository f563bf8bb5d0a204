# yaml-language-server: $schema=../scenario.schema.json
# See docs/systems/valkey.md. This is the control of valkey-plain-failover.yaml.
version: 2
name: valkey-coordinated-failover
description: SENTINEL FAILOVER COORDINATED pauses writes until the replica has caught up, so none is lost.
system:
  preset: valkey
  env: { FAILOVER_MODE: COORDINATED }
steps:
  - at: 1s
    transfer_leader: { to: { node: n2 } }
