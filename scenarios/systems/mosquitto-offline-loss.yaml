# See docs/systems/mqtt.md.
version: 2
name: mosquitto-offline-loss
description: Half of the users go offline, and the broker is killed. Their acknowledged messages are lost.
seed: 1
# Mosquitto does not give this guarantee, so the run must fail.
system: { preset: mosquitto, guarantee: [at_least_once, sender_ordered] }
steps:
  - at: 1s
    disconnect: { share: 0.5 }
    heal_after: 6s
  - at: 4s
    kill: { node: n1 }
    heal_after: 1s
expect:
  exit: 7
  violates: [lost-acked]
