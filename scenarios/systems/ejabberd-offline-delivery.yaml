# See docs/systems/ejabberd.md.
version: 2
name: ejabberd-offline-delivery
description: Half of the users lose their connections for 10 s. They get the messages sent meanwhile when they log in again.
seed: 1
system: { preset: ejabberd }
steps:
  - at: 1s
    disconnect: { share: 0.5 }
    heal_after: 10s
expect:
  # 25 when the sessions end, and 25 when they log in again. See "Loss budgets" in docs/systems/ejabberd.md.
  slo: ["deliver.lost < 50"]
  recovery: ["deliver.sessions_back < 10s"]
