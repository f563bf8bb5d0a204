# See docs/systems/ejabberd.md.
version: 2
name: ejabberd-node-stop
description: An ejabberd node is stopped gracefully and started again. Its users move to the other nodes.
seed: 1
system: { preset: ejabberd }
steps:
  - at: 1s
    stop: { node: n2 }
    heal_after: 5s
expect:
  slo: ["deliver.lost < 50"]
