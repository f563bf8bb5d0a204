# See docs/systems/ejabberd.md.
version: 2
name: ejabberd-control
description: Users of a three-node ejabberd cluster exchange messages without a fault. None is lost.
seed: 1
system: { preset: ejabberd }
steady_state: { for: 10s }
