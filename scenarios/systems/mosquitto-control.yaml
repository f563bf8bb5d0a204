# See docs/systems/mqtt.md.
version: 2
name: mosquitto-control
description: Without a fault, every subscriber of a topic gets every message, in the same order.
seed: 1
system: { preset: mosquitto, guarantee: [exactly_once, ordered] }
load:
  - { send: { users: 50, topics: 5 }, rate: 50/s, probe: 20/s }
steady_state: { for: 10s }
