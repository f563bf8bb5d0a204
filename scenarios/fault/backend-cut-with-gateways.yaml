# yaml-language-server: $schema=../scenario.schema.json
version: 1
name: backend-cut-with-gateways
about: The network behind the gateways goes away; clients stay connected to gateways that can give them nothing, nothing acknowledged is lost, and after the heal it goes on.
seed: 1
system:
  kind: messaging
  nodes: 3
  zones: [a, b, c]
  shards: 2
  login_limit: 400/s
  gateways: 1
  discovery: { ttl: 1s, negative_ttl: 1s, health_rule: fail_static }
  registry: { mode: digests }
load:
  - send: { users: 60, devices: 2, size: 256B }
    rate: 100/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 50/s
steady_state: { for: 4s, within: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    partition: { all_nodes: true, plane: back_end }
    heal_after: 4s
settle: { hold: 2s, within: 15s }
drain_within: 10s
expect:
  recovery:
    - send.first_ok_after_heal < 2s
    - send.steady_after_heal < 3s
    - deliver.drained < 8s
  promises: all
