# yaml-language-server: $schema=../scenario.schema.json
# Sources, scaling and limits: docs/outages/2014-02-22-whatsapp.md
version: 2
name: whatsapp-2014-vlan
description: >-
  The network between all servers flaps for a minute while clients stay connected. No acknowledged message is lost,
  duplicated or reordered.
background: |
  On 22 February 2014, three days after its sale was announced, WhatsApp was down for 3.5 hours, intermittently for some
  users. A router had dropped the VLAN between the servers. They all disconnected and reconnected at once, and ended up
  in a state never seen before. Phones were stuck connecting until the whole system was stopped and restarted. Here 210
  minutes take one minute (k = 210): nine partitions of 4 s, separated by 3 s in which the servers re-elect leaders.
  Clients stay connected throughout.
incident:
  event: WhatsApp, all users
  date: "2014-02-22"
  lasted: 210 minutes; other press reports give more than three, four, and more than five hours
  mechanism: a router dropped a VLAN, and all servers disconnected and reconnected at once
  confidence: documented
  time_scale: 210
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
  batch_interval: 4ms
  login_limit: 393/s # All sessions log in within 5 % of the outage, as in 2014.
load:
  - send: { users: 600, devices: 2, size: 256B } # The real fan-out was 2.1.
    rate: 300/s
    retry: { attempts: 5, base: 100ms, cap: 2s }
    timeout: 2s
    probe: 20/s
steady_state:
  for: 20s
  timeout: 30s
  require: ["send.success >= 99%", "send.p99 < 1s", "deliver.p99 < 1s"]
steps:
  - { at: 0s, flap: { partition: { all_nodes: true, plane: peer }, on: 4s, off: 3s, times: 9 } }
settle: { stable_for: 2s, timeout: 15s }
drain_timeout: 10s
validity: { lag_p99: 5ms }
expect:
  recovery:
    - send.time_to_first_success_after_heal < 2s
    - send.time_to_recover_after_heal < 5s
    - send.worst_gap < 7s
    - deliver.drained < 8s
    - deliver.time_to_full_recovery < 8s
    # The service fails no more often than the network does.
    - send.relapses < 10
  checks: all
portable:
  description: The network between all servers flaps for a minute while clients stay connected.
  not_carried_over:
    - the fan-out to 1200 devices and the login limit; the load and its users are the system's own
    - the ratio of each cut to the election timeout; a system that takes over 4 s to detect a failure sees only delays
  min_nodes: 2
  settle: { timeout: 90s }
  timelines:
    - needs: ["load[0].send"]
      steps:
        - &flap { at: 0s, flap: { partition: { all_nodes: true, plane: peer }, on: 4s, off: 3s, times: 9 } }
        # The outage ended with a restart, after which every user logged in again.
        - { at: 75s, restart_clients: { share: 1 } }
    - steps: [*flap]
profiles:
  documented:
    description: >-
      The real 210 minutes, with 50 users on two devices each, who send 10 messages per second. Use `--backend sim`.
    set:
      incident.time_scale: 1
      status_interval: 1s
      steady_state.for: 1m
      steady_state.timeout: 10m
      "load[0].send.users": 50
      "load[0].rate": 10/s
      "load[0].probe": 1/s
      "load[0].retry": { attempts: 2, base: 1s, cap: 30s }
      "steps[0].flap.on": 14m
      "steps[0].flap.off": 630s
      settle.timeout: 5m
      drain_timeout: 2m
      expect.recovery: ["send.time_to_recover_after_heal < 1m", "send.worst_gap < 15m", "deliver.drained < 1m"]
