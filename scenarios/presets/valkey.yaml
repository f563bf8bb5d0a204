description: Valkey with one primary, one replica and three sentinels
install: scenarios/systems/install.sh PREFIX, or `micromamba install -c conda-forge valkey-server`
system:
  kind: command
  nodes: [n1, n2, s1, s2, s3]
  peers: "{address:client}"
  env: { PEERS: "{peers}", LISTEN: "{listen:client}", SELF: "{address:client}", DATA: "{dir}/data" }
  command:
    - sh
    - -c
    - |
      ask() {{ at=$1; shift; timeout 2 valkey-cli -h "${{at%:*}}" -p "${{at#*:}}" "$@"; }}
      set -- $(echo "$PEERS" | tr , ' ')
      primary=$1
      mkdir -p "$DATA"; cd "$DATA"
      case {name} in
        s*)
          until ask "$2" info replication | grep -q master_link_status:up; do sleep 0.2; done
          printf '%s\n' "bind ${{LISTEN%:*}}" "port {port:client}" "protected-mode no" \
            "sentinel announce-ip ${{SELF%:*}}" "sentinel announce-port ${{SELF#*:}}" \
            "sentinel monitor main ${{primary%:*}} ${{primary#*:}} 2" \
            "sentinel down-after-milliseconds main 1000" "sentinel failover-timeout main 3000" > sentinel.conf
          exec valkey-server sentinel.conf --sentinel ;;
        *)
          [ ! -e started ] || primary=$(ask "$3" sentinel get-master-addr-by-name main | paste -sd:)
          touch started
          [ "$primary" = "$SELF" ] || follow="--replicaof ${{primary%:*}} ${{primary#*:}}"
          exec valkey-server --bind "${{LISTEN%:*}}" --port {port:client} --protected-mode no --appendonly yes --save "" \
            --repl-diskless-sync-delay 0 --replica-announce-ip "${{SELF%:*}}" --replica-announce-port "${{SELF#*:}}" $follow ;;
      esac
  ready: { tcp: client }
  client: redis
load:
  - put: { keys: 4, size: 256B }
    rate: 100/s
    probe: 50/s
