# Sources, scaling and results: docs/outages/catalogue.md
version: 2
name: aws-2025-empty-dns
description: &description For 30 s the service's name has no address. Clients lose their connections and must look it up.
incident:
  event: AWS us-east-1, and Signal with it
  date: "2025-10-20"
  lasted: 2 h 52 min for DynamoDB, and about 14.5 hours in all
  mechanism: a late DNS update overwrote a newer one and was then cleaned up, which left DynamoDB's record empty
  time_scale: 344
  confidence: documented
  timeline:
    - { after: 0s, what: "06:48 UTC - the record is empty, and the automation cannot repair it" }
    - { after: 2h 52m, what: "09:40 - DynamoDB is reachable again" }
    - { after: 14h 32m, what: "21:20 - the services that failed in turn have recovered" }
  links: [https://aws.amazon.com/message/101925/]
scope:
  covered: [healthy servers that no new connection can find; all connections are assumed to end after 2 s]
  not_covered: &omitted [the race that emptied the record, the later collapse in EC2 and the flapping health checks]
system: { preset: chat, gateways: 1, discovery: &discovery { ttl: 1s, negative_ttl: 1s } }
steps: &steps
  - { at: 0s, discovery: { answer: empty }, heal_after: 30s }
  - { at: 2s, restart_clients: { share: 1 } }
expect:
  recovery: ["send.worst_gap > 20s", "deliver.time_to_full_recovery < 10s"]
portable:
  description: *description
  not_carried_over: *omitted
  settle: { timeout: 90s }
  timelines:
    - { needs: [system.kind=messaging], system: { gateways: 1, discovery: *discovery }, steps: *steps }
    - steps:
        # The resets begin first, because a client without standing connections has none to reset once the name is gone.
        - { at: 0s, reset: { from: all, to: all, plane: client }, heal_after: 2s }
        - { at: 1s, dns: { names: all, answer: empty, plane: client }, heal_after: 30s }
