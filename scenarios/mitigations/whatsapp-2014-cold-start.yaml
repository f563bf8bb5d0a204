# yaml-language-server: $schema=../scenario.schema.json
# Sources, scaling and limits: docs/outages/2014-02-22-whatsapp.md
version: 2
name: whatsapp-2014-cold-start
description: >-
  The network between all servers heals, but the message storm continues. Everything is stopped and restarted in order,
  and all users log in again.
background: |
  On 22 February 2014 all of WhatsApp's servers disconnected and reconnected at once. The process groups that track user
  locations exchanged O(n^3) messages, and queues grew from zero to four million in seconds. Recovery took a full stop
  and restart, the first in years. Here 210 minutes take 30 s (k = 420). Gateways broadcast their full state on every
  reconnect, and a member with a full queue appears dead and then reconnects. The storm therefore outlasts its cause,
  until everything is stopped and restarted in order, and all users log in again.
incident:
  event: WhatsApp, all users
  date: "2014-02-22"
  lasted: 210 minutes; other press reports give more than three, four, and more than five hours
  mechanism: reconnecting servers exchanged O(n^3) messages until the whole system was stopped and restarted
  confidence: documented
  time_scale: 420
  timeline:
    - { after: 0s, what: "19:00 UTC - unavailable for many users; phones are stuck connecting", confidence: reported }
    - { after: 3h 30m, what: "22:30 - the outage ends, according to the two sources that give 210 minutes", confidence: reported }
    - { after: 3h 47m, what: "22:47 - the operator reports recovery", confidence: reported }
    - { after: 4h, what: "23:00 - back to normal, as seen from Spain", confidence: reported }
  links:
    - https://www.reuters.com/article/us-facebook-whatsapp-idUSBREA1L15220140223
    - https://highscalability.com/how-whatsapp-grew-to-nearly-500-million-users-11000-cores-an/
seed: 2014
system:
  kind: messaging
  nodes: 3
  zones: [west, east]
  shards: 4
  login_limit: 381/s # All sessions log in within 5 % of the outage, as in 2014.
  gateways: 3
  discovery: { ttl: 500ms, negative_ttl: 500ms }
  registry: { mode: naive, members: 3, queue: 400 } # The real queues reached 4 million.
load:
  - send: { users: 300, devices: 2, size: 256B }
    rate: 150/s
    retry: { attempts: 5, base: 100ms, cap: 2s }
    timeout: 2s
    probe: 20/s
steady_state:
  for: 10s
  timeout: 25s
  require: ["send.success >= 99%", "send.p99 < 1s"]
steps:
  - { at: 0s, flap: { partition: { all_nodes: true, plane: peer }, on: 3s, off: 2s, times: 3 } }
  - { at: 24s, stop_all: { start: [nodes, gateways] }, heal_after: 6s }
  - { at: 42s, restart_clients: { share: 1 } }
settle: { stable_for: 2s, timeout: 20s }
drain_timeout: 10s
validity: { lag_p99: 5ms }
expect:
  recovery:
    # Healing the network is not enough: the service is down from the first partition until the restart at 30 s. A few
    # messages may pass at the last reconnect, at 13 s, before the storm fills the queues.
    - send.downtime > 28s
    - send.worst_gap > 15s
    - send[fault:2-stop_all].time_to_first_success_after_heal < 2s
    - send.time_to_recover_after_heal < 5s
    - send[fault:3-restart_clients].sessions_back < 6s
    - deliver.drained < 6s
    - deliver.time_to_full_recovery < 8s
  checks: all
