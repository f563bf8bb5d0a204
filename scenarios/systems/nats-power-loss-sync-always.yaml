# See docs/systems/nats.md. The control for nats-power-loss.yaml.
version: 2
name: nats-power-loss-sync-always
description: All JetStream servers lose power. They sync each message before acknowledging it, so none is lost.
seed: 1
system:
  preset: nats
  disk: volatile
  env: { JETSTREAM: "sync_interval: always" }
load: [{ put: { keys: 4, size: 256B }, rate: 20/s, probe: 20/s }]
steps:
  - at: 1s
    power_loss: all
    heal_after: 1s
settle: { timeout: 30s }
expect:
  checks: all
