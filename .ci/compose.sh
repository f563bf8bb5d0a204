#!/usr/bin/env bash
# Starts docker-compose.yml, runs a scenario through its controller, and removes everything except the images.
#
#   .ci/compose.sh DIR      DIR contains the built binaries
set -euo pipefail
programs=$(realpath "$1")
cd "$(dirname "$0")/.."

command -v docker >/dev/null || { echo "Docker is missing: install docker and docker-compose"; exit 1; }
docker info >/dev/null || { echo "the Docker engine is not running"; exit 1; }
if docker-compose version >/dev/null 2>&1; then command=(docker-compose)
elif docker compose version >/dev/null 2>&1; then command=(docker compose)
else echo "Compose is missing: install docker-compose or the Docker Compose plugin"; exit 1; fi
compose() { timeout 300 "${command[@]}" --project-name firedrill-gate "$@"; }
end() {
  local code=$? said
  said=$(compose down --volumes --timeout 20 2>&1) || { echo "failed to remove the Compose project: $said"; [ "$code" != 0 ] || code=1; }
  exit "$code"
}
trap end EXIT
# Remove leftovers of a killed CI run, which would otherwise restart as an old cluster.
compose down --volumes --timeout 20 >/dev/null 2>&1 || true

docker/base-image.sh
docker/image.sh "$programs"
# The telemetry images are not available everywhere, so only validate their configuration.
compose --profile telemetry config --quiet
compose up --detach

# The health checks' retries bound this wait. A container that is still unhealthy afterwards has failed.
for try in $(seq 60); do
  healthy=$(docker ps --filter label=com.docker.compose.project=firedrill-gate --filter health=healthy --quiet | wc -l)
  [ "$healthy" = 6 ] && break
  sleep 1
done
[ "$healthy" = 6 ] || { compose ps; compose logs --tail 20; echo "$healthy of 6 are healthy after $try s"; exit 1; }
echo "all are healthy after $try s"

for port in 7421 7422 7423 7424 7425; do
  "$programs"/target-service status --addr 127.0.0.1:$port | sed -n 1p
done
for try in 1 2 3; do
  code=0
  timeout 180 "$programs"/firedrill run scenarios/fault/leader-kill.yaml --controller https://127.0.0.1:7700 \
    --tls-ca docker/credentials/cert.pem --token-file docker/credentials/token || code=$?
  # Exit code 5 (inconclusive) means that the machine was too busy, so retry.
  [ "$code" = 5 ] || break
done
[ "$code" = 0 ] || { compose logs --tail 40 controller; echo "the run exited with code $code"; exit 1; }
# Test the running nodes as an external system.
for try in 1 2 3; do
  code=0
  COMPOSE_PROJECT_NAME=firedrill-gate timeout 180 "$programs"/firedrill run --backend existing \
    scenarios/containers/compose-node-kill.yaml || code=$?
  [ "$code" = 5 ] || break
done
[ "$code" = 0 ] || { compose ps; echo "the run on existing containers exited with code $code"; exit 1; }
# Check that a killed node can restart.
n1=$(compose ps -q n1)
docker kill "$n1" >/dev/null
for try in $(seq 30); do
  "$programs"/target-service status --addr 127.0.0.1:7421 >/dev/null 2>&1 && break
  docker start "$n1" >/dev/null
  sleep 1
done
"$programs"/target-service status --addr 127.0.0.1:7421 | sed -n 1p
