# firedrill explore --system examples/searches/haproxy.yaml --for 1h --keep-going
version: 2
name: haproxy-search
description: Patroni with a synchronous standby runs behind HAProxy. It should lose no committed write, and recover by itself.
system: { preset: haproxy }
load: [{ put: { keys: 4, size: 256B }, rate: 30/s }]
status_interval: 250ms
sweep:
  system.env.SERVER_OPTIONS:
    - inter 3s fall 3 rise 2 on-marked-down shutdown-sessions
    - inter 500ms fall 2 rise 1 on-marked-down shutdown-sessions
