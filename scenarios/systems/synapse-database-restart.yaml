version: 2
name: synapse-database-restart
description: The primary of PostgreSQL is stopped and returns. Synapse recovers, and every acknowledged message reaches `/sync` and the history.
system: { preset: synapse }
steps:
  - { at: 1s, stop: db.leader, heal_after: 3s }
