# See docs/systems/postgres.md. The control is postgres-sync-promotion.yaml.
version: 2
name: postgres-async-promotion
description: A primary with asynchronous standbys is cut off from them, dies and is replaced. The commits in between are lost.
seed: 1
system:
  preset: postgres
  env: { SYNCHRONOUS_COMMIT: local }
steps:
  - { at: 1s, isolate: { target: { node: n1 }, plane: peer }, heal_after: 6s }
  - { at: 3s, kill: { node: n1 }, heal_after: 6s }
  - { at: 4s, exec: { on: { node: n2 }, command: [sh, promote] } }
expect:
  exit: 7
  violates: [lost-acked]
