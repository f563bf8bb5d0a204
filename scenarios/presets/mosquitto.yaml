description: One Mosquitto broker, with persistent MQTT sessions
install: "`apt-get install mosquitto`, or `firedrill-install ~/servers mosquitto` (no root; in a checkout, it is in release/)"
system:
  kind: command
  nodes: 1
  # More lines for mosquitto.conf.
  env: { CONFIG: "" }
  init:
    - sh
    - -ec
    - |
      cat > "{dir}/mosquitto.conf" <<EOF
      listener {port:client} $(echo {listen:client} | cut -d: -f1)
      allow_anonymous true
      set_tcp_nodelay true
      # Otherwise a broker that root starts changes its user, and cannot write to its disk.
      user root
      persistence true
      persistence_location {disk}
      # Beyond this, a session's messages are acknowledged and dropped. The default is 1,000.
      max_queued_messages 100000
      $CONFIG
      EOF
  command: [mosquitto, -c, "{dir}/mosquitto.conf"]
  ready: { tcp: client }
  driver: [firedrill-driver, mqtt]
  # Mosquitto acknowledges from memory, and saves only every 30 minutes and when it stops gracefully.
  guarantee: [best_effort, sender_ordered]
load:
  - send: { users: 100, size: 256B }
    rate: 100/s
    probe: 20/s
steady_state: { for: 3s, timeout: 60s, require: ["send.success >= 99%", "deliver.success >= 99%", "deliver.p99 < 1s"] }
settle: { stable_for: 3s, timeout: 60s }
drain_timeout: 30s
expect:
  # A scenario that kills the broker needs a larger budget.
  slo: ["deliver.lost < 1"]
# It does not use its disk while it runs.
fault_model: { exclude: [power_loss, disk_delay] }
