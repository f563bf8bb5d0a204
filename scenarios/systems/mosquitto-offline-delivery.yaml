# See docs/systems/mqtt.md.
version: 2
name: mosquitto-offline-delivery
description: Half of the users go offline, and the broker restarts gracefully. Their messages wait for them.
seed: 1
system: { preset: mosquitto, guarantee: [at_least_once, sender_ordered] }
load:
  - { send: { users: 50, devices: 2 }, rate: 100/s, probe: 20/s }
steps:
  - at: 1s
    disconnect: { share: 0.5 }
    heal_after: 6s
  - at: 3s
    restart: { node: n1 }
expect:
  recovery: ["deliver.sessions_back < 10s", "deliver.drained < 10s"]
