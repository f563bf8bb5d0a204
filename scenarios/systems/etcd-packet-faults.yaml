# yaml-language-server: $schema=../scenario.schema.json
# Needs a host that allows namespaces; see `firedrill doctor`.
version: 2
name: etcd-packet-faults
description: >-
  Three etcd nodes keep their default ports and find each other by host name, while their packets are reordered, duplicated, reset
  and rejected.
system:
  preset: etcd
  listens: { client: 2379, peer: 2380 }
  command:
    - etcd
    - --name={name}
    - --listen-client-urls=http://0.0.0.0:2379
    - --advertise-client-urls=http://{name}:2379
    - --listen-peer-urls=http://0.0.0.0:2380
    - --initial-advertise-peer-urls=http://{name}:2380
    - --initial-cluster={peers}
    - --pre-vote
    - --logger=zap
    - --log-level=warn
  peers: "{name}=http://{name}:2380"
steps:
  - at: 0s
    reorder: { from: all, to: all, percent: 25, delay: 20ms }
    heal_after: 2s
  - at: 1s
    duplicate: { from: all, to: all, percent: 25 }
    heal_after: 2s
  - at: 4s
    reset: { from: leader, to: all }
    heal_after: 500ms
  - at: 8s
    partition: { groups: [leader, all], reject: true }
    heal_after: 4s
expect:
  recovery: ["put.time_to_recover_after_heal < 5s"]
