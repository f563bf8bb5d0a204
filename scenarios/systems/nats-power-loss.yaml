# See docs/systems/nats.md. The control is nats-power-loss-sync-always.yaml.
version: 2
name: nats-power-loss
description: All JetStream servers lose power. By default they sync every two minutes, so the stream and its acknowledged messages are lost.
seed: 1
system:
  preset: nats
  disk: volatile
  env: { JETSTREAM: "sync_interval: 2m" }
load: [{ put: { keys: 4, size: 256B }, rate: 20/s, probe: 20/s }]
steps:
  - at: 1s
    power_loss: all
    heal_after: 1s
settle: { timeout: 30s }
expect:
  exit: 7
  violates: [lost-acked]
