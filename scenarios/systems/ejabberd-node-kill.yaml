# See docs/systems/ejabberd.md.
version: 2
name: ejabberd-node-kill
description: An ejabberd node is killed. Its users log in at the other nodes, and only messages in transit are lost.
seed: 1
system: { preset: ejabberd }
steps:
  - at: 1s
    kill: { node: n2 }
    heal_after: 3s
expect:
  # 25 when the sessions end, and 25 when they log in again. See "Loss budgets" in docs/systems/ejabberd.md.
  slo: ["deliver.lost < 50"]
  recovery: ["deliver.time_to_recover < 10s"]
