description: The bundled chat service on three nodes in three zones
system:
  kind: messaging
  nodes: 3
  zones: [a, b, c]
  shards: 3
  replicas: 3
load:
  - send: { users: 100, devices: 2, size: 256B }
    rate: 50/s
    retry: { attempts: 5, base: 100ms, cap: 2s }
    probe: 20/s
steady_state: { for: 3s, timeout: 30s, require: ["send.success >= 99%", "send.p99 < 1s", "deliver.p99 < 1s"] }
settle: { stable_for: 2s, timeout: 30s }
