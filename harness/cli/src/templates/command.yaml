# A scenario for a service of your own: one command for each node, behind links that faults can cut.
# `firedrill validate FILE` checks it, and `firedrill plan FILE` shows its timeline.
version: 2
name: NAME
description: A node of my service is killed; the others keep serving.

system:
  kind: command
  nodes: 3                                # named n1, n2, n3; or list their names
  # {name}, {dir} (the node's data directory), {zone}, {port:client} and {peers} are filled in.
  command: [my-server, --name, "{name}", --data, "{dir}", --listen, "127.0.0.1:{port:client}", --peers, "{peers}"]
  ports: [client, peer]                   # `client` takes the load; the others carry peer traffic
  peers: "{name}={address:peer}"          # once for each node, joined by commas
  ready: { tcp: client }                  # or { http: /health }, { grpc: my.Service }
  client: tcp                             # or http, grpc_health, etcd

load:
  - request: { sessions: 8 }
    rate: 50/s
    probe: 20/s

steady_state: { for: 3s, timeout: 30s, require: ["request.success >= 99%"] }

steps:
  - at: 2s
    kill: { node: n1 }
    heal_after: 4s

expect:
  recovery: ["request.worst_gap < 1s"]    # shorter than `heal_after`, so it fails unless the other nodes take over
  checks: all
