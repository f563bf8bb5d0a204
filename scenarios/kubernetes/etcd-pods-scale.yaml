# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: etcd-pods-scale
description: An etcd StatefulSet is scaled to two pods and back to three. No acknowledged key is lost.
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
    scale: { to: 2 }
  - at: 8s
    scale: { to: 3 }
settle: { stable_for: 2s, timeout: 30s }
