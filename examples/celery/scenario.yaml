# From the root of the repository, with the preset rabbitmq installed, and the Python packages `celery` and `firedrill-chaos`:
#   firedrill run examples/celery/scenario.yaml                       loses accepted tasks
#   firedrill run examples/celery/scenario.yaml --profile confirmed   loses none
version: 2
name: celery
description: RabbitMQ hangs and is then killed. Every task that the web service accepted must still run.
system:
  kind: command
  depends_on: [broker, workers]
  nodes: 1
  listens: { client: 8080 }
  command: [examples/celery/app.py, web, "8080"]
  env: &env { BROKERS: "{broker.addresses:client}", RUNS: "{dir}/../../runs.log", CONFIRM_PUBLISH: "false" }
  ready: { tcp: client }
  driver: [python3, examples/celery/driver.py]
  guarantee: [at_least_once]
systems:
  broker: { preset: rabbitmq, nodes: 1 }
  workers:
    kind: command
    depends_on: [broker]
    nodes: 1
    command: [examples/celery/app.py, worker]
    env: *env
    ready: { log: " ready." }
    restart: on_exit
load:
  - put: { keys: 1, size: 64B }
    rate: 10/s
steady_state: { for: 5s, timeout: 60s }
steps:
  - { at: 1s, freeze: broker, heal_after: 3s }
  - { at: 3s, kill: broker, heal_after: 2s }
settle: { stable_for: 4s, timeout: 90s }
profiles:
  confirmed:
    description: The web service waits until the broker has confirmed each task.
    set: { system.env.CONFIRM_PUBLISH: "true" }
  quorum:
    description: &quorum One of three brokers is killed. The queue has a majority, so tasks should run again within 10 s.
    set:
      description: *quorum
      systems.broker.nodes: 3
      system.env.CONFIRM_PUBLISH: "true"
      system.env.QUEUE_TYPE: quorum
      systems.workers.env.QUEUE_TYPE: quorum
      steps: [{ at: 1s, system: broker, kill: { node: n1 }, heal_after: 30s }]
      expect: { recovery: ["deliver.worst_gap < 10s"] }
