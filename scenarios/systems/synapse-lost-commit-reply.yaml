version: 2
name: synapse-lost-commit-reply
description: The reply to the commit of a message is lost. Synapse stores the message, and acknowledges its repetition, but `/sync` skips it.
system: { preset: synapse }
# The client must sync before the next message to the same room, so there are more rooms than in the preset.
load:
  - { send: { users: 8, size: 64B }, rate: 4/s, timeout: 5s }
steps:
  - at: 1s
    drop_reply: { from: main, to: db, after: "INSERT INTO events ", request: COMMIT, limit: 3 }
    heal_after: 3s
expect:
  exit: 7
  violates: [lost-acked, liveness]
