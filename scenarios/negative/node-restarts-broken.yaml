# yaml-language-server: $schema=../scenario.schema.json
# Needs redis-server (Debian and Ubuntu: apt-get install redis-server).
version: 1
name: node-restarts-broken
about: Must fail. One of three servers restarts with a wrong setting and rejects every request, while retries on the others hide it.
seed: 1
system:
  kind: command
  nodes: 3
  command:
    - sh
    - -c
    - |
      mkdir started || wrong="--requirepass changed"
      exec redis-server --bind 127.0.0.1 --port {port:client} --save "" $wrong
  ready: { tcp: client }
  client: tcp
load:
  - request: { send: "PING\r\n", expect: "+PONG" }
    rate: 60/s
steady_state: { for: 1s, within: 20s, require: ["request.success >= 99%", "request.p99 < 1s"] }
steps:
  - at: 0s
    kill: { node: n2 }
    heal_after: 500ms
settle: { hold: 1s, within: 3s }
expect:
  # node-recovery runs even though it is not listed.
  promises: [stuck]
  exit: 7
  breaks: [node-recovery]
