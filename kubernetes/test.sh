#!/usr/bin/env bash
# Tests the Kubernetes backend on a local two-node cluster, which it starts and removes.
#
#   kubernetes/test.sh [CASE]...    defaults to all cases of kubernetes/cases.py; takes its options too
#
# FIREDRILL_PROGRAM selects a binary with the feature `kubernetes`, instead of a new release build.
# It needs what local-cluster.sh needs, and nftables and Python 3.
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
cluster image firedrill:local "$dir/firedrill" "$(command -v nft)" "$(command -v tc)" "$(command -v ip)"
cluster image localhost/etcd:1 "$dir/tools/conda/bin/etcd"
(cluster run nice python3 -B kubernetes/cases.py "$dir" "$@")
