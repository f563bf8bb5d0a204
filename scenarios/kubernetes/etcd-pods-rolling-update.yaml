# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: etcd-pods-rolling-update
description: Kubernetes replaces every pod of an existing etcd StatefulSet, and then rolls that back. No acknowledged key is lost.
system:
  kind: command
  nodes: 3
  pods: { selector: app=etcd, port: 2379 }
  ready: { tcp: client }
  client: etcd
load:
  - put: { keys: 16, size: 256B }
    rate: 150/s
    probe: 50/s
    timeout: 2s
    retry: { attempts: 4, base: 20ms, cap: 500ms }
steady_state: { for: 3s, timeout: 30s, require: ["put.success >= 99%", "put.p99 < 250ms"] }
steps:
  - at: 1s
    rolling_update: { timeout: 2m }
  # The delay lets the clients return to the last pod that was replaced, which the check `node-recovery` must see.
  - when: { event: steady, delay: 3s, timeout: 3m }
    rolling_update: { undo: true, timeout: 2m }
settle: { stable_for: 2s, timeout: 30s }
expect:
  recovery: ["put.worst_gap < 10s"]
