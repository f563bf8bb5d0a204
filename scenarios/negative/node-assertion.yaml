# Needs redis-server (Debian and Ubuntu: apt-get install redis-server).
version: 2
name: node-assertion
description: Must fail. A server reports a failed assertion as the Antithesis SDK would, while its clients notice nothing.
system:
  kind: command
  nodes: 1
  env:
    REPORT: '{{"antithesis_assert":{{"assert_type":"always","hit":true,"must_hit":true,"condition":false,"message":"example"}}}}'
  command: [sh, -c, 'echo "$REPORT" > "$ANTITHESIS_SDK_LOCAL_OUTPUT"; exec redis-server --bind 127.0.0.1 --port {port:client} --save ""']
  ready: { tcp: client }
  client: tcp
load: [{ request: { send: "PING\r\n", expect: "+PONG" }, rate: 60/s }]
steps:
  - { at: 0s, kill: all, heal_after: 500ms }
expect:
  exit: 7
  violates: [node-assertion]
