# An external system: three etcd nodes, whose leader is killed ten times.
#
# Needs `etcd` (Debian and Ubuntu: apt-get install etcd-server). Without it, the run reports that and exits with 4.
version: 2
name: etcd-leader-kill
description: >-
  The leader of a three-node etcd is killed ten times under a steady load of puts. A fixed-interval probe measures each
  gap, and every acknowledged key is read back afterwards.
seed: 1
background: >-
  etcd detects a dead leader only by timeout: followers wait 1000 to 2000 ms without a heartbeat before one campaigns. A
  killed leader therefore costs about that long, although its connections close within a millisecond. Ten kills at
  different phases of the heartbeat show the whole range.
scope:
  covered:
    - an abrupt leader kill under load, on three nodes with separate storage and etcd's default timing
    - acknowledged puts persist exactly once, in an order consistent with real time
  not_covered:
    - power loss (see etcd-power-loss.yaml, and etcd-lying-disk.yaml for a disk that must lose data)
    - shorter election timeouts, compared with the messaging service at the same timeouts

system:
  kind: command
  nodes: 3
  ports: [client, peer]
  command:
    - etcd
    - --name={name}
    - --data-dir={dir}/data
    - --listen-client-urls=http://{listen:client}
    - --advertise-client-urls=http://{address:client}
    - --listen-peer-urls=http://{listen:peer}
    - --initial-advertise-peer-urls=http://{address:peer}
    - --initial-cluster={peers}
    - --initial-cluster-state=new
    - --initial-cluster-token=firedrill
    # The default since 3.5. It stops a returning node from deposing the leader, which would cause another gap.
    - --pre-vote
    - --logger=zap
    - --log-level=warn
  peers: "{name}=http://{address:peer}"
  # Check the port, not health: a node that is waiting for a majority cannot get any further by itself.
  ready: { tcp: client }
  client: etcd

load:
  - put: { keys: 16, size: 256B }
    rate: 300/s
    probe: 100/s
    timeout: 2s
    retry: { attempts: 4, base: 20ms, cap: 500ms }

# 250 ms is a quarter of the shortest election gap. A baseline from 3 s on an idle disk would be so tight that any
# latency spike would exceed it.
steady_state: { for: 3s, timeout: 30s, require: ["put.success >= 99%", "put.p99 < 250ms"] }

steps:
  # Spaced so that each kill hits a different heartbeat phase, and each gap ends before the next kill.
  - at: 500ms
    kill: leader
    heal_after: 4200ms
  - at: 8637ms
    kill: leader
    heal_after: 4200ms
  - at: 16774ms
    kill: leader
    heal_after: 4200ms
  - at: 24911ms
    kill: leader
    heal_after: 4200ms
  - at: 33048ms
    kill: leader
    heal_after: 4200ms
  - at: 41185ms
    kill: leader
    heal_after: 4200ms
  - at: 49322ms
    kill: leader
    heal_after: 4200ms
  - at: 57459ms
    kill: leader
    heal_after: 4200ms
  - at: 65596ms
    kill: leader
    heal_after: 4200ms
  - at: 73733ms
    kill: leader
    heal_after: 4200ms

settle: { stable_for: 2s, timeout: 20s }
drain_timeout: 10s
expect:
  recovery: ["put[fault:every].time_to_first_success < 4s"]
  checks: all
provenance:
  - of: ["load[0].rate", "load[0].put.keys", "load[0].put.size"]
    confidence: assumed
    note: control-plane traffic, well below the capacity of three nodes with fsync on a small machine
  - of: ["steps[0].heal_after"]
    confidence: derived
    note: longer than the longest expected election, so the gap is that of a two-node cluster
  - of: ["expect.recovery[0]"]
    confidence: assumed
    note: two election rounds of at most 2 s each; shorter than the kill, so only a failover can meet it
