# See docs/systems/ejabberd.md.
version: 2
name: ejabberd-remove-node
description: An ejabberd node leaves the cluster for good, and its users move to the other nodes.
seed: 1
system: { preset: ejabberd }
steps:
  - at: 1s
    remove_nodes: { nodes: [n2] }
expect:
  # 25 when the sessions end, and 25 when they log in again. See "Loss budgets" in docs/systems/ejabberd.md.
  slo: ["deliver.lost < 50"]
  # `time_to_recover` would include the start of ejabberdctl, during which nothing is wrong.
  recovery: ["deliver.downtime < 10s"]
