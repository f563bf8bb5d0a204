# `firedrill plan FILE` shows the timeline, and `firedrill run FILE` runs it.
version: 2
name: NAME
description: The leader is killed; writes resume and no acknowledged one is lost.
system:
  preset: PRESET  # keys added here, such as `env`, override the preset's
load:
  - put: { keys: 4, size: 256B }
    rate: 100/s
    probe: 50/s
steps:
  - at: 1s
    kill: leader
    heal_after: 15s
PROMOTIONexpect:
  recovery: ["put.worst_gap < 14s"]  # shorter than `heal_after`, so only a failover can meet it
