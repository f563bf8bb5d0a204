# See docs/systems/mqtt.md.
version: 2
name: mosquitto-node-kill
description: The broker is killed while all users are online. They subscribe again, and only messages in flight are lost.
seed: 1
system: { preset: mosquitto }
steps:
  - at: 1s
    kill: { node: n1 }
    heal_after: 3s
expect:
  # 100 ms of 120 messages a second. See "Loss budgets" in docs/systems/mqtt.md.
  slo: ["deliver.lost < 12"]
  recovery: ["deliver.sessions_back < 15s"]
