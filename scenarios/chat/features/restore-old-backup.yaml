# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: restore-old-backup
description: A backup is restored after its messages have expired and its one-time keys were issued. Neither comes back.
system: { kind: messaging, nodes: 3, shards: 2 }
load:
  - { send: { users: 10 }, rate: { steps: [{ rate: 20/s, for: 7s }, { rate: 0.01/s, for: 15s }, { rate: 20/s, for: 10s }] }, retry: &retry { attempts: 8, base: 50ms, cap: 1s } }
  - { self_destruct: { users: 4, after: 4s }, rate: 20/s, retry: *retry }
  - { encrypted: { users: 3, devices: 2 }, rate: 12/s, retry: *retry }
  - { pin: { users: 4, devices: 2 }, rate: 10/s, retry: *retry }
steady_state:
  require: ["send.success >= 99%", "send.p99 < 1s", "self_destruct.success >= 99%", "self_destruct.p99 < 1s", "encrypted.success >= 99%", "encrypted.p99 < 1s", "pin.success >= 99%", "pin.p99 < 1s", "deliver.p99 < 1s"]
steps:
  - { at: 0s, backup: { follow: 6s } }
  - { at: 13s, restore: {} }
  - { at: 21s, load: { factor: 2 }, heal_after: 2s }
