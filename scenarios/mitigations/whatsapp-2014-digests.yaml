# yaml-language-server: $schema=../scenario.schema.json
version: 1
name: whatsapp-2014-digests
about: The cuts and the load of whatsapp-2014-cold-start, with a registry whose members say versions first, and then only what is lacking; the whole network alone suffices, and nothing has to be stopped.
claims:
  now:
    - the session registry agrees soon after each heal, and its queues stay short
    - users are served as soon as the store has leaders
  later:
    - a registry that is split in parts, so that not everybody keeps everything
seed: 2014
system:
  kind: messaging
  nodes: 3
  zones: [west, east]
  shards: 4
  login_limit: 381/s
  gateways: 3
  discovery: { ttl: 500ms, negative_ttl: 500ms }
  registry: { mode: digests, members: 3, queue: 400 }
load:
  - send: { users: 300, devices: 2, size: 256B }
    rate: 150/s
    retry: { attempts: 5, base: 100ms, cap: 2s }
    timeout: 2s
    probe: 20/s
steady_state:
  for: 10s
  within: 25s
  require: ["send.success >= 99%", "send.p99 < 1s"]
steps:
  - at: 0s
    flap: { partition: { all_nodes: true, plane: back_end }, on: 3s, off: 2s, times: 3 }
settle: { hold: 2s, within: 20s }
drain_within: 10s
limits: { lag_p99: 5ms }
expect:
  recovery:
    - send.worst_gap < 6s
    - send.first_ok_after_heal < 3s
    - send.steady_after_heal < 5s
    - deliver.drained < 6s
  promises: all
provenance:
  - of: [system.nodes, system.shards]
    is: assumed
    row: "4.1"
    note: The fewest replicas that outlive one; services were partitioned 2 to 32 ways. The real system had about 550 servers.
  - of: [system.zones]
    is: reported
    row: "2.1"
    note: Two datacentres.
  - of: [system.login_limit]
    is: derived
    row: "2.1"
    note: 600 sessions in about 5.07 % of 30 s, in whole log-ins for each of three nodes; see the ratio login_capacity.
  - of: [system.gateways, system.registry.members]
    is: assumed
    row: "2.1"
    note: How many processes were in the groups is not known. 18 members in six gateways are the size from which a storm outlives its cause here.
  - of: [system.registry.queue]
    is: derived
    row: "2.1"
    note: Queues went from nothing to 4 million within seconds, which are 400 over ten thousand.
  - of: [system.discovery.ttl, system.discovery.negative_ttl]
    is: assumed
    note: So short that who finds a gateway gone soon finds another.
  - of: ["load[0].send", "load[0].rate", "load[0].probe"]
    is: assumed
    row: "4.0"
    note: Raw sizes are not kept. Two devices each are the documented fan-out of 40/19 = 2.1, in whole devices.
  - of: ["load[0].retry", "load[0].timeout"]
    is: assumed
    row: "4.0"
    note: A client's patience. Clocks of the protocol are not compressed.
  - of: [steady_state.for, steady_state.within]
    is: assumed
    note: Long enough for a band.
  - of: ["steps[0].at", "steps[0].flap.on", "steps[0].flap.off", "steps[0].flap.times"]
    is: assumed
    row: "4.1"
    note: Three cuts, each 5 to 10 election timeouts long, with the gaps in which servers found each other again.
  - of: [settle.hold, settle.within, drain_within]
    is: assumed
    note: More than a client's patience.
