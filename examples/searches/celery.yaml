# firedrill explore --system examples/searches/celery.yaml --for 1h --keep-going
# Run it from the root of the repository. It needs the same packages as examples/celery.
version: 2
name: celery-search
description: Celery waits for RabbitMQ's confirms. Each accepted task should run at least once.
system:
  kind: command
  depends_on: [broker, workers]
  nodes: 1
  listens: { client: 8080 }
  command: [examples/celery/app.py, web, "8080"]
  env: &env { BROKERS: "{broker.addresses:client}", RUNS: "{dir}/../../runs.log", CONFIRM_PUBLISH: "true" }
  ready: { tcp: client }
  driver: [python3, examples/celery/driver.py]
  guarantee: [at_least_once]
systems:
  broker: { preset: rabbitmq, nodes: 1 }
  workers:
    kind: command
    depends_on: [broker]
    nodes: 2
    command: [examples/celery/app.py, worker]
    env: *env
    ready: { log: " ready." }
    restart: on_exit
load: [{ put: { keys: 1, size: 64B }, rate: 10/s }]
status_interval: 500ms
steady_state: { for: 5s, timeout: 60s }
settle: { stable_for: 4s, timeout: 90s }
drain_timeout: 150s
sweep:
  systems.workers.env.PREFETCH_MULTIPLIER: ["1", "4", "64"]
