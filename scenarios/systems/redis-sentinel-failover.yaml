# yaml-language-server: $schema=../scenario.schema.json
# The process backend needs redis-server (Debian and Ubuntu: apt-get install redis-server). For `--backend docker`, first run
# `docker build --tag firedrill-redis:local docker/redis`.
version: 2
name: redis-sentinel-failover
description: >-
  The primary of two Redis nodes is killed twice under write load, and three sentinels promote the replica. Then the primary is
  partitioned from the other nodes but not from its clients, and the writes it acknowledges meanwhile are lost.
seed: 1
background: >-
  Redis acknowledges a write before the replica has it. A killed primary loses at most the writes it had not yet sent. A partitioned
  primary keeps acknowledging writes until its clients learn of the failover, and the new primary has none of them.
  redis-sentinel-control.yaml runs the same system and load without faults.
scope:
  covered:
    - how long writes stop when the primary is killed, with down-after-milliseconds at 1000
    - that writes acknowledged by a partitioned primary are lost, found by reading everything back
  not_covered:
    - the same with min-replicas-to-write, which limits the loss

system:
  kind: command
  image: firedrill-redis:local
  nodes: [n1, n2, s1, s2, s3]
  ports: [client]
  peers: "{address:client}"
  env: { PEERS: "{peers}", LISTEN: "{listen:client}", SELF: "{address:client}" }
  command:
    - sh
    - -c
    # The shell's braces are doubled.
    - |
      ask() {{ at=$1; shift; timeout 2 redis-cli -h "${{at%:*}}" -p "${{at#*:}}" "$@"; }}
      set -- $(echo "$PEERS" | tr , ' ')
      primary=$1
      case {name} in
        s*)
          # The load starts when all nodes are ready, so it waits for the replica's first sync too.
          until ask "$2" info replication | grep -q master_link_status:up; do sleep 0.2; done
          printf '%s\n' "bind ${{LISTEN%:*}}" "port {port:client}" "protected-mode no" \
            "sentinel announce-ip ${{SELF%:*}}" "sentinel announce-port ${{SELF#*:}}" \
            "sentinel monitor main ${{primary%:*}} ${{primary#*:}} 2" \
            "sentinel down-after-milliseconds main 1000" "sentinel failover-timeout main 3000" > sentinel.conf
          exec redis-server sentinel.conf --sentinel ;;
        *)
          # After a restart, ask a sentinel, so that the node does not return as a second primary.
          if [ -e started ]; then
            primary=$(ask "$3" sentinel get-master-addr-by-name main | paste -sd:)
            [ -n "$primary" ] || exit 1
          fi
          touch started
          [ "$primary" = "$SELF" ] || follow="--replicaof ${{primary%:*}} ${{primary#*:}}"
          # By default Redis 7 waits 5 s before a full sync.
          exec redis-server --bind "${{LISTEN%:*}}" --port {port:client} --protected-mode no --appendonly yes --save "" \
            --repl-diskless-sync-delay 0 --replica-announce-ip "${{SELF%:*}}" --replica-announce-port "${{SELF#*:}}" $follow ;;
      esac
  ready: { tcp: client }
  client: redis

load:
  - put: { keys: 16, size: 256B }
    rate: 300/s
    probe: 100/s
    timeout: 2s
    retry: { attempts: 4, base: 20ms, cap: 500ms }

# Sentinels discover each other by messages sent every 2 s.
steady_state: { for: 3s, timeout: 30s, require: ["put.success >= 99%", "put.p99 < 250ms"] }

steps:
  # The nodes swap roles at each fault. A restarted node has 4 s to sync; its log shows "sync: Finished with success".
  - at: 500ms
    kill: { node: n1 }
    heal_after: 4s
  - at: 8637ms
    kill: { node: n2 }
    heal_after: 4s
  - at: 16774ms
    isolate: { target: { node: n1 }, plane: peer }
    heal_after: 4s

settle: { stable_for: 1s, timeout: 30s }
drain_timeout: 10s
expect:
  recovery: ["put[fault:1-kill].time_to_first_success < 3500ms", "put[fault:2-kill].time_to_first_success < 3500ms"]
  checks: all
  exit: 7
  violates: [lost-acked]
