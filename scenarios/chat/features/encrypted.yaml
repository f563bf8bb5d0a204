# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: encrypted
description: Encrypted messages decrypt after lost responses, a failover and a power loss, and no plaintext reaches the servers.
system: { kind: messaging, nodes: 3, shards: 2 }
load:
  - { send: { users: 10 }, rate: 20/s, probe: 10/s, retry: &retry { attempts: 8, base: 50ms, cap: 1s } }
  - { encrypted: { users: 3, devices: 2 }, rate: 12/s, retry: *retry }
steady_state:
  require: ["send.success >= 99%", "send.p99 < 1s", "encrypted.success >= 99%", "encrypted.p99 < 1s", "deliver.p99 < 1s"]
steps:
  - { at: 0s, delay: { from: all, to: all, plane: client, delay: 1500ms }, heal_after: 3s }
  - { at: 6s, kill: leader, heal_after: 2s }
  - { at: 11s, power_loss: all, heal_after: 1s }
  - { at: 16s, backup: {} }
expect:
  recovery: ["encrypted.time_to_recover_after_heal < 6s"]
