#!/usr/bin/env bash
# Tests the Kubernetes backend on a local two-node cluster, which it starts and removes.
#
#   kubernetes/test.sh [CASE]...    defaults to all cases of kubernetes/cases.py; takes its options too
#
# FIREDRILL_PROGRAM selects a binary with the feature `kubernetes`, instead of a new release build.
# It needs what local-cluster.sh needs, nftables and Python 3. The case `sessions` needs firedrill-driver and nats-server on PATH.
set -euo pipefail
cd "$(dirname "$0")/.."
PATH=$PATH:/usr/sbin
target=${CARGO_TARGET_DIR:-target}
[ -n "${FIREDRILL_PROGRAM:-}" ] || cargo build --release --features kubernetes --bin firedrill
dir=$(realpath -m "$target/kubernetes")
cluster() { kubernetes/local-cluster.sh "$1" "$dir" "${@:2}"; }

mkdir -p "$dir"
strip -o "$dir/firedrill" "${FIREDRILL_PROGRAM:-$target/release/firedrill}"
cluster up
trap 'cluster down' EXIT
mapfile -t programs < <(command -v nft tc ip firedrill-driver)
cluster image firedrill:local "$dir/firedrill" "${programs[@]}"
cluster image localhost/etcd:1 "$dir/tools/conda/bin/etcd"
(cluster run nice python3 -B kubernetes/cases.py "$dir" "$@")
