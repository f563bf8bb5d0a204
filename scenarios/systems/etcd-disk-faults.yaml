# yaml-language-server: $schema=../scenario.schema.json
# Needs `etcd` (Debian and Ubuntu: apt-get install etcd-server) and FUSE (check with `firedrill doctor`).
version: 2
name: etcd-disk-faults
description: The etcd leader's disk is slow, and then fails. The node exits and is restarted, and every acknowledged key survives.
seed: 1
system:
  kind: command
  nodes: 3
  ports: [client, peer]
  disk: volatile
  command:
    - etcd
    - --name={name}
    - --data-dir={disk}/data
    - --listen-client-urls=http://{listen:client}
    - --advertise-client-urls=http://{address:client}
    - --listen-peer-urls=http://{listen:peer}
    - --initial-advertise-peer-urls=http://{address:peer}
    - --initial-cluster={peers}
    - --pre-vote
    - --logger=zap
    - --log-level=warn
  peers: "{name}=http://{address:peer}"
  ready: { tcp: client }
  client: etcd
load:
  - put: { keys: 16, size: 256B }
    rate: 100/s
    probe: 50/s
    timeout: 2s
    retry: { attempts: 4, base: 20ms, cap: 500ms }
steady_state: { for: 3s, timeout: 20s, require: ["put.success >= 99%", "put.p99 < 250ms"] }
steps:
  - at: 500ms
    disk_delay: { target: leader, delay: 200ms, calls: [fsync] }
    heal_after: 2s
  - at: 6s
    disk_error: { target: leader, calls: [fsync] }
    heal_after: 3s
settle: { stable_for: 2s, timeout: 12s }
drain_timeout: 8s
expect:
  recovery: ["put[fault:2-disk_error].failover < 4s"]
  checks: all
