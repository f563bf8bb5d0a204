# Needs nft and root. Build the image first:
#   docker build --tag firedrill-redis:local docker/redis
#   firedrill run --backend existing scenarios/containers/compose-systems.yaml
version: 2
name: compose-systems
description: Two services of a Compose file are two systems. The primary rejects writes while it is cut off from its replica.
system:
  kind: command
  depends_on: [standby]
  compose: ../../docker/redis/replicated.yml
  services: [primary]
  attach: { primary: 6379 }
  ready: { tcp: client }
  client: tcp
systems:
  standby: { kind: command, compose: ../../docker/redis/replicated.yml, services: [replica] }
load:
  - { request: { send: "SET drill 1\r\n", expect: "+OK" }, rate: 50/s, timeout: 500ms }
steady_state: { for: 2s, timeout: 30s, require: ["request.success >= 99%", "request.p99 < 400ms"] }
steps:
  - { at: 0s, partition: { groups: [main, standby] }, heal_after: 6s }
  - { at: 12s, kill: standby, heal_after: 3s }
settle: { stable_for: 2s, timeout: 30s }
