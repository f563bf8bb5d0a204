#!/usr/bin/env bash
# Valkey 9.0.3: after a full synchronization, a replica with `appendonly yes` writes a new append-only file. Until that is done, it
# refuses SIGTERM with an error in its log, although it reports its link as up. It does not exit afterwards either, but needs a second
# signal. A rolling restart that waits for `master_link_status:up` can meet this. The manual of SHUTDOWN describes the refusal.
# See docs/systems/valkey-cluster.md.
#
# Output:
#   Writing initial AOF, can't exit.
#   3 s after the file was written: PONG
#   after a second SIGTERM: exited
#
# Needs micromamba.
set -euo pipefail
dir=$(mktemp -d)
trap '{ jobs -p | xargs -r kill -KILL || true; wait; } 2>/dev/null; rm -rf "$dir"' EXIT
micromamba create --quiet --yes --prefix "$dir/valkey" --channel conda-forge valkey-server=9.0.3 >/dev/null
export PATH=$dir/valkey/bin:$PATH
cd "$dir"
mkdir primary replica
await() { timeout 30 bash -c "until $1; do sleep 0.05; done" >/dev/null 2>&1; }

valkey-server --bind 127.0.0.1 --port 26391 --dir primary --repl-diskless-sync-delay 0 >primary.log &
await 'valkey-cli -p 26391 mset a 1 b 2 c 3'
# A second for each key stands in for a large data set.
valkey-server --bind 127.0.0.1 --port 26392 --dir replica --replicaof 127.0.0.1 26391 --appendonly yes --save '' \
  --rdb-key-save-delay 1000000 >replica.log &
replica=$!
await 'valkey-cli -p 26392 info replication | grep master_link_status:up'
kill -TERM "$replica"
await 'grep "AOF rewrite finished successfully" replica.log'
grep -o "Writing initial AOF.*" replica.log
sleep 3
echo "3 s after the file was written: $(valkey-cli -p 26392 ping)" | grep PONG
kill -TERM "$replica"
await '! valkey-cli -p 26392 ping'
echo "after a second SIGTERM: exited"
