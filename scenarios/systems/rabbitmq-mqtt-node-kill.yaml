# See docs/systems/mqtt.md.
version: 2
name: rabbitmq-mqtt-node-kill
description: A node is killed. The sessions whose queues it holds wait for it, and every acknowledged message is delivered.
seed: 1
system: { preset: rabbitmq-mqtt }
steps:
  - at: 1s
    kill: { node: n2 }
    heal_after: 6s
expect:
  recovery: ["deliver.sessions_back < 60s"]
