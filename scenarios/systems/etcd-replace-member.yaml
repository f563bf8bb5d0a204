# yaml-language-server: $schema=../scenario.schema.json
# Needs `etcdctl`.
version: 2
name: etcd-replace-member
description: An etcd member loses its data under load. It is removed, added again and filled from the others.
system: { preset: etcd }
steps:
  - at: 1s
    replace_node: { on: any_follower }
expect:
  # Replacing a follower must not cause an election.
  operations: ["operation.cut_over_gap < 1s", "operation.failed < 1"]
