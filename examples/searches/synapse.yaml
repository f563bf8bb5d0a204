# firedrill explore --system examples/searches/synapse.yaml --for 1h --keep-going
version: 2
name: synapse-search
description: Synapse runs on PostgreSQL. Each acknowledged message should arrive once, whatever the size of the caches.
system: { preset: synapse }
status_interval: 250ms
sweep:
  system.env.CONFIG: ["caches: {{ global_factor: 0.5 }}", "caches: {{ global_factor: 0.01, sync_response_cache_duration: 0 }}"]
