# From the repository root, after `pip install ./python`: firedrill run python/examples/toy_broker.yaml
# It passes. With starve, drop-cross-node or forget-offline in place of `none`, it fails with exit code 7.
version: 2
name: toy-broker
description: Some users go offline. All 50 subscribers of a topic, and ten users who write to each other, get every message.
system:
  kind: command
  nodes: 3
  command: [python/examples/toy_broker.py, --bug, none, --name, "{name}", --listen, "{listen:client}",
            --peer-listen, "{listen:peer}", --peers, "{peers}"]
  ports: [client, peer]
  peers: "{name}={address:peer}"
  ready: { tcp: client }
  driver: [python3, python/examples/toy_driver.py]
  guarantee: [at_least_once]
load:
  - { send: { users: 50, topics: 1 }, rate: 3/s }
  - { send: { users: 10 }, rate: 30/s }
steady_state: { for: 1s, timeout: 30s, require: ["send.success >= 99%"] }
steps:
  - { at: 500ms, disconnect: { share: 0.2 }, heal_after: 1s }
settle: { stable_for: 1s, timeout: 3s }
drain_timeout: 2s
