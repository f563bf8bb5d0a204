# See docs/systems/ejabberd.md.
version: 2
name: ejabberd-rolling-restart
description: Each ejabberd node is restarted in turn behind a health gate, and its users log in elsewhere.
seed: 1
system: { preset: ejabberd }
steps:
  - at: 1s
    rolling_restart:
      batch: 33%
      gate: { health: { require: ["send.success >= 99%"], for: 2s, timeout: 20s } }
      timeout: 3m
expect:
  # 50 for each of the three nodes. See "Loss budgets" in docs/systems/ejabberd.md.
  slo: ["deliver.lost < 150"]
