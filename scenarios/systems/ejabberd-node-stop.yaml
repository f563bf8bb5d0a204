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
  # 25 when the sessions end, and 25 when they log in again. See "Loss budgets" in docs/systems/ejabberd.md.
  slo: ["deliver.lost < 50"]
