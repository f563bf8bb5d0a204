description: ejabberd (XMPP) on three nodes, with Mnesia
install: "`firedrill-install ~/servers ejabberd` (no root; in a checkout, it is in release/)"
system:
  kind: command
  nodes: 3
  # Fixed ports and host names put the traffic between nodes under network faults.
  listens: { client: 5222 }
  peers: "ejabberd@{name}"
  env:
    # More top-level lines for ejabberd.yml.
    CONFIG: ""
    # Seconds of silence after which a node drops a peer. ejabberd's default is 60.
    NET_TICKTIME: "8"
    HOME: "{dir}"
    CONFIG_DIR: "{dir}"
    LOGS_DIR: "{dir}"
    SPOOL_DIR: "{disk}/mnesia"
    # With one port for all nodes, no epmd is needed.
    ERL_DIST_PORT: "5210"
  init:
    - sh
    - -ec
    - |
      touch "$CONFIG_DIR/inetrc"
      # The nodes share the host's cores, so their schedulers must not wait by spinning.
      cat > "$CONFIG_DIR/ejabberdctl.cfg" <<END
      ERLANG_NODE=ejabberd@{name}
      ERL_OPTIONS="-setcookie firedrill -kernel net_ticktime $NET_TICKTIME +sbwt none +sbwtdcpu none +sbwtdio none"
      END
      cat > "$CONFIG_DIR/ejabberd.yml" <<END
      hosts: [localhost]
      net_ticktime: $NET_TICKTIME
      acme:
        auto: false
      listen:
        - port: 5222
          module: ejabberd_c2s
          backlog: 1024
      registration_timeout: infinity
      shaper_rules:
        max_user_offline_messages: infinity
      modules:
        mod_offline:
          access_max_user_messages: max_user_offline_messages
        mod_register:
          ip_access: all
        mod_stream_mgmt:
          resend_on_timeout: true
          # A login receives all stored messages at once, and these have no limit either.
          max_ack_queue: infinity
      $CONFIG
      END
  command: [ejabberdctl, foreground]
  setup:
    - sh
    - -ec
    - |
      # The client port opens before a node has finished starting.
      for node in $(echo "{peers}" | tr , ' '); do
        until ejabberdctl --node "$node" status >/dev/null 2>&1; do sleep 0.2; done
      done
      for node in $(echo "{peers}" | tr , ' '); do
        [ "$node" = "ejabberd@{name}" ] || ejabberdctl --no-timeout --node "$node" join_cluster "ejabberd@{name}"
      done
      for node in $(echo "{peers}" | tr , ' '); do ejabberdctl list_cluster | grep -w "$node"; done
  operations:
    after_join:
      - sh
      - -ec
      - |
        member=$(echo "{peers}" | tr , '\n' | grep -vx "ejabberd@{name}" | head -1)
        until ejabberdctl status >/dev/null 2>&1; do sleep 0.2; done
        ejabberdctl --no-timeout join_cluster "$member"
        ejabberdctl list_cluster | grep -w "$member"
        # The node has cached "no such user" for each user who tried to log in before the join.
        ejabberdctl clear_cache
    remove_member: [ejabberdctl, --no-timeout, leave_cluster, "ejabberd@{target.name}"]
  ready: { tcp: client }
  start_timeout: 3m
  driver: [firedrill-driver, xmpp]
  # An acknowledged message may be only in the memory of a node, and one that a lost connection did not acknowledge comes again.
  guarantee: [best_effort]
load:
  - send: { users: 100, size: 256B }
    rate: 100/s
    probe: 50/s
steady_state: { for: 3s, timeout: 60s, require: ["send.success >= 99%", "deliver.success >= 99%", "deliver.p99 < 1s"] }
settle: { stable_for: 3s, timeout: 60s }
expect:
  slo: ["deliver.lost < 1"]
# Messages to online users never reach its disk.
fault_model: { longest: 16s, exclude: [power_loss, disk_delay] }
