# `firedrill plan FILE` shows the timeline, and `firedrill run FILE` runs it.
version: 2
name: NAME
description: Half of the users go offline and return, and then a node is restarted. No acknowledged message is lost.
system:
  preset: PRESET  # keys added here, such as `env`, override the preset's
load:
  - send: { users: 100, size: 256B }
    rate: 100/s
    probe: 20/s
steps:
  - { at: 1s, disconnect: { share: 0.5 }, heal_after: 3s }
  - { at: 12s, stop: { node: n1 }, heal_after: 3s }  # `kill` instead of `stop` shows what a crash loses
expect:
  recovery: ["deliver[fault:every].sessions_back < 15s"]
  slo: ["deliver.lost < 1"]
