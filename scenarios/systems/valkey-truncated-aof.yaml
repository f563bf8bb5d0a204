# See docs/your-own-system.md. Needs FUSE.
version: 2
name: valkey-truncated-aof
description: The replica's append-only file loses its end. The replica loads the rest, and copies the data from the primary.
system: { preset: valkey, disk: volatile }
steps:
  - { at: 1s, corrupt_file: { target: any_follower, damage: truncate, path: incr.aof }, heal_after: 1s }
