#!/usr/bin/env bash
# Valkey 9.1.0: after a failover, a sentinel still counts the others' answers that the former primary was down. Even 20 s later it
# therefore reaches the quorum alone, and replaces a new primary that no other sentinel suspects. Redis 7.0.15 does not.
# See docs/systems/found.md.
#
# The quorum is 2 of 3. The first sentinel suspects a primary after 1.5 s, and the other two after 4 s. The primary pauses
# for 2.8 s. The control has no earlier failover.
#
# Output:
#   control: 1 sentinel suspected the paused primary, no quorum, and it stayed
#   after-failover: 1 sentinel suspected the paused primary, quorum 3/2, and it was replaced
#
# Needs micromamba.
set -euo pipefail
dir=$(mktemp -d)
stop() { jobs -rp | xargs -r kill 2>/dev/null || true; wait; }
trap 'stop; rm -rf "$dir"' EXIT
micromamba create --quiet --yes --prefix "$dir/valkey" --channel conda-forge valkey-server=9.1.0 >/dev/null
PATH=$dir/valkey/bin:$PATH
await() { timeout 30 bash -c "until $1; do sleep 0.02; done" >/dev/null 2>&1; }

# trial control|after-failover: starts a primary, two replicas and three sentinels, and pauses the primary.
trial() {
  local -A pid
  local port follow=() run=$dir/$1
  for port in 26380 26381 26382; do
    mkdir -p "$run/$port"
    valkey-server --bind 127.0.0.1 --port "$port" --dir "$run/$port" --save '' --repl-diskless-sync-delay 0 "${follow[@]}" >/dev/null &
    pid[$port]=$! follow=(--replicaof 127.0.0.1 26380)
  done
  await '[ "$(valkey-cli -p 26380 info replication | grep -c state=online)" = 2 ]'
  for pair in 26383:1500 26384:4000 26385:4000; do
    port=${pair%:*}
    printf '%s\n' "bind 127.0.0.1" "port $port" "sentinel monitor main 127.0.0.1 26380 2" "sentinel failover-timeout main 3000" \
      "sentinel down-after-milliseconds main ${pair#*:}" >"$run/$port.conf"
    valkey-server "$run/$port.conf" --sentinel >"$run/$port.log" &
  done
  for port in 26383 26384 26385; do await "valkey-cli -p $port info sentinel | grep slaves=2,sentinels=3"; done

  port=26380
  if [ "$1" = after-failover ]; then
    { kill -KILL "${pid[$port]}"; wait "${pid[$port]}" || true; } 2>/dev/null
    await "grep -F +switch-master $run/26383.log"
    port=$(awk '/\+switch-master/ { print $NF; exit }' "$run/26383.log")
    sleep 20
  fi
  kill -STOP "${pid[$port]}"
  sleep 2.8
  kill -CONT "${pid[$port]}"
  sleep 5
  local suspects quorum fate=stayed
  suspects=$(grep -l "+sdown master main 127.0.0.1 $port" "$run"/*.log | wc -l)
  quorum=$(sed -n "s/.*+odown master main 127.0.0.1 $port #//p" "$run/26383.log" | head -n 1)
  if grep -q "+switch-master main 127.0.0.1 $port" "$run/26383.log"; then fate="was replaced"; fi
  echo "$1: $suspects sentinel suspected the paused primary, ${quorum:-no quorum}, and it $fate" | tee "$run/result"
  stop
}

trial control
trial after-failover
grep -q ' 1 sentinel .* no quorum, and it stayed' "$dir/control/result"
grep -qE ' 1 sentinel .* quorum [23]/2, and it was replaced' "$dir/after-failover/result"
