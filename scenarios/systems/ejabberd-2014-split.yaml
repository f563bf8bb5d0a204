# See docs/systems/ejabberd.md. ejabberd-2014-restart.yaml mends the split.
version: 2
name: ejabberd-2014-split
description: As at WhatsApp in 2014, the network between all nodes flaps. It heals, but the ejabberd cluster stays split.
seed: 2014
system: { preset: ejabberd }
load: [{ send: { users: 1000, size: 256B }, rate: 100/s, probe: 50/s }]
steps:
  # Each cut outlasts the preset's net tick.
  - { at: 0s, flap: { partition: { all_nodes: true, plane: peer }, on: 12s, off: 3s, times: 2 } }
  # ejabberd's own view, 20 s after the heal: each node lacks a peer.
  - at: 47s
    exec: { on: all, command: [sh, -ec, "ejabberdctl list_cluster >members; cat members; [ $(wc -l <members) -lt 3 ]"] }
settle: { timeout: 10s }
drain_timeout: 20s
expect:
  exit: 7
  violates: [liveness]
