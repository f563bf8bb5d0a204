# yaml-language-server: $schema=../scenario.schema.json
# Attacks the running nodes of the repository's docker-compose.yml, and can be repeated on them. See docs/docker.md.
#   firedrill run compose-cluster --backend existing --controller https://localhost:7700 \
#     --tls-ca docker/credentials/cert.pem --token-file docker/credentials/token
version: 2
name: compose-cluster
description: >-
  In a running cluster, shard leaders are killed, frozen and partitioned in turn, and a replica moves to another node.
  No acknowledged message is lost.
seed: 1
system: { kind: messaging, project: firedrill, nodes: 5, zones: [europe, asia, america], shards: 4 }
load:
  - send: { users: 20, devices: 1, size: 256B }
    rate: 20/s
    retry: { attempts: 6, base: 20ms, cap: 500ms }
    # A stopped container loses its address, so requests to it get no response.
    timeout: 1s
    probe: 5/s
steady_state: { for: 4s, timeout: 30s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    kill: { leader_of: { shard: 0 } }
    heal_after: 4s
  - at: 13s
    freeze: { leader_of: { shard: 1 } }
    heal_after: 3s
  - at: 22s
    isolate: { target: { leader_of: { shard: 2 } }, plane: peer }
    heal_after: 3s
  - at: 32s
    move_replica: { shard: 0, to: all }
settle: { stable_for: 3s, timeout: 30s }
drain_timeout: 15s
expect:
  recovery: ["send.worst_gap < 5s"]
  checks: all
