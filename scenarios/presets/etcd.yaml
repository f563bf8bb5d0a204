description: etcd with three members and its default timing
install: "`apt-get install etcd-server etcd-client`, or `firedrill-install ~/servers etcd` (no root; in a checkout, it is in release/)"
system:
  kind: command
  nodes: 3
  ports: [client, peer]
  command:
    - etcd
    - --name={name}
    - --data-dir={disk}/data
    - --listen-client-urls=http://{listen:client}
    - --advertise-client-urls=http://{address:client}
    - --listen-peer-urls=http://{listen:peer}
    - --initial-advertise-peer-urls=http://{address:peer}
    - --initial-cluster={peers}
    - --initial-cluster-token=firedrill
    # The default since 3.5. It stops a returning node from deposing the leader, which would cause another gap.
    - --pre-vote
    - --logger=zap
    - --log-level=info
  peers: "{name}=http://{address:peer}"
  milestones:
    detection: [is starting a new election]
    election: [became leader at term]
    restart: [ready to serve client requests]
  # A member answers no request until it has a quorum, so only its port can be checked.
  ready: { tcp: client }
  client: etcd
  # When all members stop at once, the leader waits for seconds to hand over to one that has already gone.
  tear_down_timeout: 200ms
  env: { ETCDCTL_ENDPOINTS: "{listen:client}", ETCDCTL_COMMAND_TIMEOUT: 2s }
  # etcd refuses membership changes until its members have been connected for 5 s, so these repeat until the member list
  # shows the change.
  operations:
    switchover:
      - sh
      - -c
      - exec etcdctl move-leader "$(etcdctl member list | grep -F "//{target.address:peer}," | cut -d, -f1)"
    add_member:
      - sh
      - -c
      - |
        until etcdctl member list | grep -F "//{target.address:peer},"; do
          (exec etcdctl member add {target.name} --peer-urls=http://{target.address:peer}) && break
          sleep 0.5
        done
    join_args: [--initial-cluster-state=existing]
    remove_member:
      - sh
      - -c
      - |
        until members=$(etcdctl member list); do sleep 0.5; done
        id=$(echo "$members" | grep -F "//{target.address:peer}," | cut -d, -f1)
        [ -n "$id" ] || {{ echo "{target.name} is not among: $members"; exit 1; }}
        until members=$(etcdctl member list) && ! echo "$members" | grep -q "^$id,"; do
          (exec etcdctl member remove "$id") || sleep 0.5
        done
load:
  - put: { keys: 16, size: 256B }
    rate: 100/s
    probe: 50/s
    timeout: 2s
    retry: { attempts: 4, base: 20ms, cap: 500ms }
# 250 ms is a quarter of the shortest election gap. A baseline from 3 s on an idle disk would be so tight that any
# latency spike would exceed it.
steady_state: { for: 3s, timeout: 30s, require: ["put.success >= 99%", "put.p99 < 250ms"] }
settle: { stable_for: 2s, timeout: 20s }
