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
  # About 750 messages go to absent users. ejabberd loses some of those that cross a disconnect or a login.
  slo: ["deliver.lost < 100"]
  recovery: ["deliver.sessions_back < 10s"]
