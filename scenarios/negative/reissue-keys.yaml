# yaml-language-server: $schema=../scenario.schema.json
version: 2
name: reissue-keys
description: Must fail. A restored directory issues keys again, and senders attach their plaintext.
system: { kind: messaging, nodes: 3, shards: 2, inject_bug: reissue-keys }
load:
  - { send: { users: 10 }, rate: { steps: [{ rate: 20/s, for: 7s }, { rate: 0.01/s, for: 15s }, { rate: 20/s, for: 10s }] }, retry: &retry { attempts: 8, base: 50ms, cap: 1s } }
  - { encrypted: { users: 3, devices: 2, leak_preview: true }, rate: 12/s, retry: *retry }
steady_state:
  require: ["send.success >= 99%", "send.p99 < 1s", "encrypted.success >= 99%", "encrypted.p99 < 1s", "deliver.p99 < 1s"]
steps:
  - { at: 0s, backup: { follow: 6s } }
  - { at: 13s, restore: {} }
  - { at: 21s, load: { factor: 2 }, heal_after: 2s }
expect:
  exit: 7
  violates: [key-reuse, decryption, plaintext-leak]
