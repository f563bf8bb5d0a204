# firedrill explore --system examples/searches/valkey-cluster.yaml --for 1h --keep-going
# Needs the preset valkey-cluster, and the server of Valkey 9.0 on the PATH as `valkey-server-9.0`.
version: 2
name: valkey-cluster-search
description: Valkey Cluster syncs each write, and is upgraded from 9.0 among random faults. It should lose no write that WAIT confirmed.
system:
  preset: valkey-cluster
  env: { SERVER: valkey-server-9.0 }
  # The preset's command, with the program in a variable.
  command:
    - sh
    - -c
    - >-
      exec "$SERVER" --dir "{disk}" --protected-mode no --repl-diskless-sync-delay 0
      --cluster-enabled yes --cluster-announce-ip {ip} --cluster-node-timeout $NODE_TIMEOUT_MS $OPTIONS
  releases:
    current: { env: { SERVER: valkey-server } }
fault_model: { down: one, power_loss: one, disk_loss: one, upgrades: [current] }
sweep:
  system.env.NODE_TIMEOUT_MS: ["1000", "3000"]
  system.env.OPTIONS:
    - --appendonly yes --appendfsync always
    - --appendonly yes --appendfsync always --dual-channel-replication-enabled yes --repl-backlog-size 16kb
    - --appendonly yes --appendfsync always --repl-diskless-load swapdb --repl-backlog-size 16kb
    - --appendonly yes --appendfsync always --auto-aof-rewrite-min-size 32kb
