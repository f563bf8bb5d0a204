# `firedrill plan FILE` shows the timeline, and `firedrill run FILE` runs it. See docs/applications.md.
version: 2
name: NAME
description: A node of the dependency is killed, and the application serves again soon after its return.
system:
  kind: command
  depends_on: [db]
  nodes: 1
  # Replace this stand-in, which never uses its dependency, with the command that starts your application.
  command: [python3, -m, http.server, "{port:client}"]
  env:
    DB_ADDRESSES: "{db.addresses:client}"  # IP:PORT of each node, with commas; `{db.hosts}` gives their host names
    # Those are all nodes, whichever leads. The preset's guide in docs/systems/ gives its accounts; PostgreSQL's is `postgres`, without a password.
  ready: { tcp: client }
  client: http
systems:
  db: { preset: PRESET }
load:
  - request: { path: / }  # choose a request that needs the dependency
    rate: 50/s
steps:
  - { at: 1s, kill: db.n1, heal_after: 10s }
  # This step makes the run inconclusive unless the application sends something to the dependency.
  - { when: { event: recovered, timeout: 2m }, partition: { groups: [main, db] }, heal_after: 3s }
settle: { timeout: 90s }
expect:
  recovery: ["request[fault:every].time_to_recover_after_heal < 10s"]
