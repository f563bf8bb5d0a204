# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: etcd-pods-leader-kill
description: The leader of an existing etcd StatefulSet is killed while three pods send load. No acknowledged key is lost.
system:
  kind: command
  nodes: 3
  pods: { selector: app=etcd, port: 2379 }
  ready: { tcp: client }
  client: etcd
  generators: 2
load:
  - put: { keys: 16, size: 256B }
    rate: 150/s
    probe: 50/s
    timeout: 2s
    retry: { attempts: 4, base: 20ms, cap: 500ms }
steady_state: { for: 3s, timeout: 30s, require: ["put.success >= 99%", "put.p99 < 250ms"] }
steps:
  # The kubelet chooses when the container returns. The heal only waits for it.
  - { at: 1s, kill: leader, heal_after: 100ms }
settle: { stable_for: 2s, timeout: 30s }
expect:
  recovery: ["put.worst_gap < 5s"]
