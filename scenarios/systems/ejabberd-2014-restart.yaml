# See docs/systems/ejabberd.md. Without the restart, this is ejabberd-2014-split.yaml.
version: 2
name: ejabberd-2014-restart
description: A flapping network splits the ejabberd cluster. As at WhatsApp in 2014, a full stop and an ordered restart mend it.
seed: 2014
system: { preset: ejabberd }
load: [{ send: { users: 1000, size: 256B }, rate: 100/s, probe: 50/s }]
steps:
  # Each cut outlasts the preset's net tick.
  - { at: 0s, flap: { partition: { all_nodes: true, plane: peer }, on: 12s, off: 3s, times: 2 } }
  # ejabberd's own view: each node lacks a peer.
  - at: 32s
    exec: { on: all, command: [sh, -ec, "ejabberdctl list_cluster >members; cat members; [ $(wc -l <members) -lt 3 ]"] }
  # `stop_all` would start the nodes together, and each would keep its own tables. Here n2 and n3 copy those of n1.
  - { at: 48s, stop: { node: n1 }, heal_after: 3s }
  - { at: 48s, stop: { node: n2 }, heal_after: 18s }
  - { at: 48s, stop: { node: n3 }, heal_after: 23s }
  - at: 95s
    exec: { on: all, command: [sh, -ec, "ejabberdctl list_cluster >members; cat members; [ $(wc -l <members) = 3 ]"] }
expect:
  # For 48 s, two thirds of the load and all three probes, or 217 messages a second, go to a user on another node. Many end in the
  # offline stores of n2 and n3.
  slo: ["deliver.lost < 10400"]
