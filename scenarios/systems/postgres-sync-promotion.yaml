# See docs/systems/postgres.md. The control for postgres-async-promotion.yaml.
version: 2
name: postgres-sync-promotion
description: A primary with synchronous standbys is cut off from them, dies and is replaced. No commit is lost.
seed: 1
system:
  preset: postgres
  env: { SYNCHRONOUS_COMMIT: "on" }
steps:
  - { at: 1s, isolate: { target: { node: n1 }, plane: peer }, heal_after: 6s }
  - { at: 3s, kill: { node: n1 }, heal_after: 6s }
  - { at: 4s, exec: { on: { node: n2 }, command: [sh, promote] } }
expect:
  checks: all
