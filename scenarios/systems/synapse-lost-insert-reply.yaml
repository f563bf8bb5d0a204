version: 2
name: synapse-lost-insert-reply
description: The control for synapse-lost-commit-reply. The reply to the INSERT is lost, so the transaction is rolled back and nothing is skipped.
system: { preset: synapse }
load:
  - { send: { users: 8, size: 64B }, rate: 4/s, timeout: 5s }
steps:
  - at: 1s
    drop_reply: { from: main, to: db, request: "INSERT INTO events ", limit: 3 }
    heal_after: 5s
