#!/usr/bin/env bash
# Starts docker-compose.yml, attacks its nodes through its controller, and removes everything except the images.
#
#   .ci/compose.sh DIR      DIR contains the binaries, built with `--features docker`
set -euo pipefail
programs=$(realpath "$1")
cd "$(dirname "$0")/.."

command -v docker >/dev/null || { echo "Docker is missing: install docker and docker-compose"; exit 1; }
docker info >/dev/null || { echo "the Docker engine is not running"; exit 1; }
if docker-compose version >/dev/null 2>&1; then command=(docker-compose)
elif docker compose version >/dev/null 2>&1; then command=(docker compose)
else echo "Compose is missing: install docker-compose or the Docker Compose plugin"; exit 1; fi
# Not the default name, so that a developer's own volumes are left alone.
export COMPOSE_PROJECT_NAME=firedrill-ci
compose() { timeout 300 "${command[@]}" "$@"; }
work=$(mktemp -d)
end() {
  local code=$? output
  [ "$code" = 0 ] || compose logs --tail 20 controller || true
  output=$(compose down --volumes --timeout 20 2>&1) || { echo "failed to remove the Compose project: $output"; [ "$code" != 0 ] || code=1; }
  rm -rf "$work"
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

fail() { echo "$*"; exit 1; }
label=label=com.docker.compose.project=$COMPOSE_PROJECT_NAME
remote=(--controller https://localhost:7700 --tls-ca docker/credentials/cert.pem --token-file docker/credentials/token)
run() { timeout 240 "$programs"/firedrill run --backend existing "$@"; }
inspect() { docker inspect --format "$2" "$(compose ps -q "$1")"; }
# Usage: await COUNT FILTER. Waits until that many containers of the project match the filter.
await() {
  for _ in $(seq 120); do
    [ "$(docker ps --all --quiet --filter "$label" --filter "$2" | wc -l)" != "$1" ] || return 0
    sleep 0.5
  done
  compose ps
  fail "expected $1 containers with $2"
}
# Prints the nodes that report a replica of shard 0.
holders() {
  for n in 1 2 3 4 5; do
    "$programs"/target-service status --addr "127.0.0.1:742$n" | awk -v n="n$n" '$1 == "0" { print n }'
  done | xargs
}
# Prints one of the targets of the last run's fault of a kind.
target() {
  python3 -c 'import json, sys
print(next(it["targets"] for it in json.load(sys.stdin)["faults"] if it["kind"] == sys.argv[1])[int(sys.argv[2])])' \
    "$1" "$2" <"$work/run.json"
}
# Runs a command until it is conclusive, because a busy machine alone can cause exit code 5.
conclusive() {
  local code
  for _ in 1 2 3; do
    code=0
    "$@" || code=$?
    [ "$code" = 5 ] || break
  done
  [ "$code" = 0 ] || fail "$* exited with code $code"
}

sed "s/project: firedrill,/project: $COMPOSE_PROJECT_NAME,/" scenarios/containers/compose-cluster.yaml >"$work/cluster.yaml"
await 6 health=healthy

# A controller that dies during a fault restores the node when it starts again. `founding` has exited too.
controller=$(compose ps -q controller)
sed 's/heal_after: 4s/heal_after: 10s/' "$work/cluster.yaml" >"$work/interrupted.yaml"
run "$work/interrupted.yaml" "${remote[@]}" >/dev/null 2>&1 &
await 2 status=exited
docker kill "$controller" >/dev/null
wait
await 3 status=exited
docker start "$controller" >/dev/null
await 1 status=exited
await 6 health=healthy

attack() {
  before=$(holders)
  docker events --filter "$label" \
    --filter event=die --filter event=start --filter event=pause --filter event=unpause \
    --format '{{.Action}} {{index .Actor.Attributes "com.docker.compose.service"}}' >"$work/events" &
  local watcher=$! code=0
  run "$work/cluster.yaml" "${remote[@]}" | tee "$work/summary" || code=$?
  kill "$watcher"
  return "$code"
}
# All runs have the same seed. Each meets the accounts, undelivered messages and moved replicas of the earlier ones.
for round in 1 2; do
  conclusive attack
  # The summary ends with the path of the report.
  docker exec "$controller" cat "$(dirname "$(tail -1 "$work/summary")")/run.json" >"$work/run.json"
  killed=$(target kill 0) frozen=$(target freeze 0) from=$(target move_replica 0) to=$(target move_replica 1)
  events=$(xargs <"$work/events")
  [ "$events" = "die $killed start $killed pause $frozen unpause $frozen" ] ||
    fail "the run killed $killed and froze $frozen, but Docker reports: $events"
  [ "$(inspect "$killed" '{{.RestartCount}}')" = 0 ] || fail "the restart policy started $killed"
  finished=$(date +%s%3N -d "$(inspect "$killed" '{{.State.FinishedAt}}')")
  down=$(($(date +%s%3N -d "$(inspect "$killed" '{{.State.StartedAt}}')") - finished))
  [ "$down" -ge 3000 ] || fail "$killed was down for $down ms of the planned 4 s"
  after=$(holders)
  [ "$after" != "$before" ] && [ "$after" = "$(xargs -n1 <<<"${before/$from/$to}" | sort | xargs)" ] ||
    fail "the run moved shard 0 from $from to $to, but its replicas went from $before to $after"
  echo "round $round: $events; $killed was down for $down ms; shard 0 moved from $before to $after"
done

# Usage: refused MESSAGE SED_SCRIPT. The controller must refuse compose-node-kill.yaml after the edit.
refused() {
  sed "$2" scenarios/containers/compose-node-kill.yaml >"$work/refused.yaml"
  if run "$work/refused.yaml" "${remote[@]}" >"$work/output" 2>&1 || ! grep -q -- "$1" "$work/output"; then
    fail "expected a refusal with \`$1\`, but got: $(cat "$work/output")"
  fi
}
in_project="s/^  kind: command/&\n  project: $COMPOSE_PROJECT_NAME/"
started=$(inspect controller '{{.State.StartedAt}}')
refused "--allow-any" ""
refused "--allow-project other" "s/^  kind: command/&\n  project: other/"
refused "own container" "$in_project; s/n1/controller/g"
# A container's name must not bypass the project's label. Node names cannot contain underscores, so rename one.
docker rename "$(compose ps -q n1)" "$COMPOSE_PROJECT_NAME-by-name"
refused "no such running service" "$in_project; s/n1/$COMPOSE_PROJECT_NAME-by-name/g"
[ "$(inspect controller '{{.State.StartedAt}}')" = "$started" ] || fail "the controller was restarted"

# Without the controller, test the same nodes as an external system.
conclusive run scenarios/containers/compose-node-kill.yaml
