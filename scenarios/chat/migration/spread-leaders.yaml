# yaml-language-server: $schema=../../scenario.schema.json
version: 2
name: spread-leaders
description: >-
  A restarted node leads no shards, so leaders are spread across the zones again, one at a time under write load. The
  controller is killed after a third have moved, and no request fails.
seed: 1
system: { kind: messaging, nodes: 3, zones: [a, b, c], shards: 9 }
load:
  - send: { users: 40, devices: 2, size: 256B }
    rate: 40/s
    retry: { attempts: 8, base: 20ms, cap: 1s }
    timeout: 2s
    probe: 10/s
steady_state: { for: 4s, timeout: 20s, require: ["send.success >= 99%", "send.p99 < 1s"] }
steps:
  - at: 1s
    restart: { node: n2 }
  - when: { event: steady, timeout: 30s }
    # At least three leaders must move, one at a time, so some remain after the first.
    spread_leaders:
      throttle: { moves_max: 1 }
      interrupt: { at: 33%, with: { kill: controller } }
      expect_outcome: completed
settle: { stable_for: 4s, timeout: 20s }
drain_timeout: 8s
expect:
  recovery:
    - send.worst_gap < 2s
    - send.time_to_recover_after_heal < 8s
  slo: ["send.success >= 95%"]
  operations:
    # No request fails while leaders move.
    - operation.failed < 1
  checks: all
