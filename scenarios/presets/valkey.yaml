description: Valkey with one primary, one replica and three sentinels
install: "`micromamba install -c conda-forge valkey-server`, or `firedrill-install ~/servers valkey` (no root; in a checkout, it is in release/)"
system:
  kind: command
  requires: [valkey-cli]
  nodes: [n1, n2, s1, s2, s3]
  peers: "{name}:{address:client}"
  env:
    # More arguments for the data nodes, such as `--appendfsync always`.
    OPTIONS: ""
    DOWN_AFTER_MS: "1000"
    # How `transfer_leader` switches over. Empty is the plain failover.
    FAILOVER_MODE: COORDINATED
    NODES: "{peers}"
  # Writes the configuration, which the sentinels rewrite at each failover, and `ask PREFIX COMMAND...`, which sends a
  # command to each node whose name has that prefix.
  init:
    - sh
    - -ec
    - |
      cat > ask <<'END'
      prefix=$1; shift
      echo "$NODES" | tr ,: '\n ' | grep "^$prefix" | while read -r _ host port; do
        timeout 1 valkey-cli -h "$host" -p "$port" "$@" </dev/null
      done
      END
      address() {{ echo "$NODES" | tr ,: '\n ' | sed -n "s/^$1 //p"; }}
      set -- $(echo {listen:client} | tr : ' ') $(address {name})
      exec > valkey.conf
      printf '%s\n' "bind $1" "port $2" "protected-mode no"
      case {name} in
        s*) printf 'sentinel %s\n' "announce-ip $3" "announce-port $4" "monitor main $(address n1) 2" \
              "known-replica main $(address n2)" "down-after-milliseconds main $DOWN_AFTER_MS" "failover-timeout main 3000" ;;
        *) printf '%s\n' "replica-announce-ip $3" "replica-announce-port $4" "appendonly yes" 'save ""' "repl-diskless-sync-delay 0"
           [ {name} = n1 ] || echo "replicaof $(address n1)" ;;
      esac
  command:
    - sh
    - -c
    - |
      # A former primary must not return as a second one.
      primary=$(sh ask s sentinel get-master-addr-by-name main 2>/dev/null | head -n 2 | paste -sd:)
      case $primary in '' | {address:client}) ;; *) follow="--replicaof ${{primary%:*}} ${{primary#*:}}" ;; esac
      exec valkey-server valkey.conf --dir "{disk}" $follow $OPTIONS
  roles:
    sentinel: { nodes: [s1, s2, s3], command: [valkey-server, valkey.conf, --sentinel] }
  # Sentinels find each other by messages sent every 2 s, and cannot fail over before that.
  setup: [sh, -c, 'until [ "$(sh ask s info sentinel | grep -c "status=ok.*sentinels=3")" = 3 ]; do sleep 0.2; done']
  operations:
    switchover: [sh, -c, 'sh ask s1 sentinel failover main $FAILOVER_MODE | tee /dev/stderr | grep -qx OK']
  # Clients ask the sentinels for the primary, so the election lasts until a sentinel names the new one.
  milestones:
    detection: [+sdown master]
    election: [+promoted-slave, +switch-master]
    restart: [Ready to accept connections]
  ready: { tcp: client }
  client: redis
load:
  - put: { keys: 4, size: 256B }
    rate: 100/s
    probe: 50/s
steady_state: { for: 3s, timeout: 30s, require: ["put.success >= 99%", "put.p99 < 250ms"] }
settle: { stable_for: 2s, timeout: 40s }
