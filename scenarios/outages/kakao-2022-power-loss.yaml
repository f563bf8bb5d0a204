# Sources, scaling and results: docs/outages/catalogue.md
version: 2
name: kakao-2022-power-loss
description: &description Two servers that share a data centre lose power. One returns after 10 s, and the other after 40 s.
incident:
  event: Kakao, messenger and other services
  date: "2022-10-15"
  lasted: 10 to 11 hours for the messenger, and 127 hours for everything
  mechanism: a battery fire cut the power of 32,000 servers, and some systems had replicas only in that data centre
  time_scale: 3600
  confidence: reported
  timeline:
    - { after: 0s, what: "15:19 KST - fire in the data centre", confidence: reported }
    - { after: 10h, what: "the messenger returns; 12,000 servers are back on 16 October", confidence: reported }
    - { after: 127h, what: "all services are back", confidence: reported }
  links: [https://www.lightreading.com/cloud/kakao-faces-probes-after-data-center-fire-took-out-all-services]
scope:
  covered: [the loss of unsynced writes on two replicas at once, a return in stages]
  not_covered: &omitted
    - the tools for starting the backups, which were down too
    - photos that failed after text worked, and the full length of the last stage
system: { preset: chat }
steps: &steps
  - { at: 0s, power_loss: { node: n1 }, heal_after: 40s }
  - { at: 0s, power_loss: { node: n2 }, heal_after: 10s }
expect:
  # One returning server restores the majority.
  recovery: ["send.worst_gap > 9s", "send.worst_gap < 14s", "deliver.time_to_full_recovery < 5s"]
portable:
  description: *description
  not_carried_over: *omitted
  settle: { timeout: 90s }
  timelines:
    - { needs: [system.nodes=1, system.kind=messaging], not_carried_over: &alone [the second server], steps: &one [{ at: 0s, power_loss: all, heal_after: 10s }] }
    - { needs: [system.nodes=1, system.disk], not_carried_over: *alone, steps: *one }
    - { needs: [system.nodes=1], not_carried_over: *alone, system: { disk: volatile }, steps: *one }
    - { needs: [system.kind=messaging], steps: *steps }
    - { needs: [system.disk], steps: *steps }
    - { system: { disk: volatile }, steps: *steps }
