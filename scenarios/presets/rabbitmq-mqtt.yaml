description: RabbitMQ as an MQTT broker on three nodes, with a classic queue for each session
system:
  preset: rabbitmq
  listens: { client: 1883 }
  env: { RABBITMQ_ENABLED_PLUGINS: "rabbitmq_mqtt,rabbitmq_prometheus" }
  driver: [firedrill-driver, mqtt]
  # A session's queue is on one node. It survives a kill, but not the loss of that node's disk.
  guarantee: [at_least_once, sender_ordered]
load:
  - send: { users: 100, size: 256B }
    rate: 100/s
    probe: 20/s
steady_state: { require: ["send.success >= 99%", "deliver.success >= 99%", "deliver.p99 < 1s"] }
