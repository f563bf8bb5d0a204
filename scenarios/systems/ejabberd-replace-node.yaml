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
  # 25 when the sessions end, and 25 when they log in again. See "Loss budgets" in docs/systems/ejabberd.md.
  slo: ["deliver.lost < 50"]
