# See docs/systems/ejabberd.md.
version: 2
name: ejabberd-replace-node
description: An ejabberd node loses its data under load. It is removed from the cluster, and joins it again empty.
seed: 1
system: { preset: ejabberd }
steps:
  - at: 1s
    replace_node: { on: { node: n2 }, timeout: 2m }
expect:
  slo: ["deliver.lost < 50"]
