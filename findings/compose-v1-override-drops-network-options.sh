#!/usr/bin/env bash
# Compose 1.29.2 replaces a top-level network or volume when an override file mentions it; 5.5.1 merges the two.
# An override that only sets `name` therefore drops `driver_opts` without a warning. Needs micromamba, no Docker engine.
#
# Output:
#   1.29.2 keeps 0 of 2 driver_opts
#   5.5.1 keeps 2 of 2 driver_opts
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cat >base.yml <<'YAML'
services: { app: { image: app, networks: [net], volumes: ["data:/data"] } }
networks: { net: { driver_opts: { com.docker.network.driver.mtu: "1400" } } }
volumes: { data: { driver_opts: { type: tmpfs, device: tmpfs } } }
YAML
cat >override.yml <<'YAML'
services: {}
networks: { net: { name: renamed } }
volumes: { data: { name: renamed } }
YAML

check() {
  local version=$1 expected=$2 kept
  micromamba create -q -y -p "$dir/$version" --override-channels -c conda-forge "docker-compose=$version" "${@:3}" >/dev/null
  "$version/bin/docker-compose" -p finding -f base.yml -f override.yml config >merged.yml
  kept=$(grep -c driver_opts merged.yml || true)
  echo "$version keeps $kept of 2 driver_opts"
  [ "$kept" = "$expected" ]
}
check 1.29.2 0 setuptools # provides distutils on Python 3.12
check 5.5.1 2
