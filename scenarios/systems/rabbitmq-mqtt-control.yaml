# See docs/systems/mqtt.md.
version: 2
name: rabbitmq-mqtt-control
description: Without a fault, both devices of each user get every message, across three nodes.
seed: 1
system: { preset: rabbitmq-mqtt }
load:
  - { send: { users: 50, devices: 2 }, rate: 100/s, probe: 20/s }
steady_state: { for: 10s }
