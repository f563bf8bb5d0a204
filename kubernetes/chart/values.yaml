# The image that docker/image.sh builds. Every node must be able to pull it without a Secret.
image: firedrill:local

# Whether runs may create namespaces of their own, named firedrill-run-*, and deploy systems there.
allowDeploy: true
# Images that scenarios may deploy or roll out. The chat service needs no entry.
allowImages: []
# Programs in `image` that scenarios may name as their `driver`. They run in the controller and the generators.
allowDrivers: []
# The storage class of deployed nodes. Defaults to the cluster's.
storageClass: ""

# Namespaces whose pods runs may attach to. Each also needs the label firedrill.attach=allowed.
attachNamespaces: []

# Whether runs may cordon nodes. Each node also needs the label firedrill.drain=allowed.
allowDrain: false

# Maximum pods per system, including spares.
maxTargets: 7
# Maximum runs at a time.
maxRuns: 1

# Pods that share the load of scenarios that set `generators`.
generators: 0

controller:
  # Also those of each generator. Load that waits for a processor is sent late, which makes runs inconclusive, so the
  # request is five times a deployed node's and there is no limit.
  resources: { requests: { cpu: 500m, memory: 256Mi } }
  nodeSelector: {}

agent:
  # The host's cgroup mount, of version 1 or 2.
  cgroups: /sys/fs/cgroup
  # A starved agent is slow to inject, and its leases expire.
  resources: { requests: { cpu: 100m, memory: 32Mi } }
  # Deployed nodes are scheduled only where an agent runs.
  nodeSelector: {}
  tolerations: []
