# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: silent-devices
description: >-
  A third of the devices go silent but stay connected, and a leader is killed. They are soon no longer reported as
  online, and receive their messages when they resume.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 2 }
load:
  - send: { users: 40, devices: 2 }
    rate: 80/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
  - presence: {}
    rate: 40/s
    retry: { attempts: 5, base: 20ms, cap: 1s }
    timeout: 2s
steady_state: { for: 3s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    pause_clients: { share: 0.3 }
    heal_after: 17s
  - at: 4s
    kill: { leader_of: { shard: 0 } }
    heal_after: 2s
settle: { stable_for: 2s, timeout: 12s }
drain_timeout: 10s
expect:
  recovery: ["deliver.drained < 3s"]
  checks: all
