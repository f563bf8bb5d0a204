#!/usr/bin/env bash
# Valkey 9.1.0: a sentinel whose first connection is refused tries again only after a second. With
# down-after-milliseconds 1000, a primary that starts 0.2 s after the sentinel can therefore be replaced, although it has answered
# its clients since. It goes on acknowledging writes that the new primary never gets. See docs/systems/found.md.
#
# Output, with varying numbers:
#   attempt 5: the primary was up after 357 ms and was replaced; it counted to 100, and the new primary has 0
#
# Needs micromamba.
set -euo pipefail
dir=$(mktemp -d)
stop() { jobs -p | xargs -r kill; wait; }
trap 'stop; rm -rf "$dir"' EXIT
micromamba create --quiet --yes --prefix "$dir/valkey" --channel conda-forge valkey-server=9.1.0 >/dev/null
PATH=$dir/valkey/bin:$PATH
server() { valkey-server --bind 127.0.0.1 --dir "$dir" --save '' --repl-diskless-sync-delay 0 --port "$@" >/dev/null & }

for attempt in {1..30}; do
  rm -f "$dir/dump.rdb"
  { echo "bind 127.0.0.1"; echo "port 26392"; printf 'sentinel %s\n' "monitor main 127.0.0.1 26390 1" \
    "known-replica main 127.0.0.1 26391" "down-after-milliseconds main 1000"; } >"$dir/sentinel.conf"
  server 26391 --replicaof 127.0.0.1 26390
  sleep 0.5
  began=$(date +%s%3N)
  valkey-server "$dir/sentinel.conf" --sentinel >"$dir/log" &
  sleep 0.2
  server 26390
  timeout 5 sh -c 'until valkey-cli -p 26390 ping; do sleep 0.01; done' >/dev/null 2>&1
  up=$(($(date +%s%3N) - began))
  counted=$(valkey-cli -p 26390 -r 100 -i 0.03 incr counter | tail -n 1)
  kept=$(valkey-cli -p 26391 get counter)
  if [ "$up" -lt 500 ] && grep -q +switch-master "$dir/log" && [ "${kept:-0}" -lt "$counted" ]; then
    echo "attempt $attempt: the primary was up after $up ms and was replaced; it counted to $counted, and the new primary has ${kept:-0}"
    exit
  fi
  stop
done
exit 1
