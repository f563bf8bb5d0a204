#!/usr/bin/env bash
# nftables 1.0.6 (Debian 12): in `nft --interactive`, `reset counters` prints the values of its first call again and again,
# although the kernel's counters are reset each time. The packets counted in between are never reported. `list counters`
# is correct. firedrill therefore lists its drop counters and subtracts: harness/backend/src/direct_links/filter.rs.
#
# Output, after batches of 1, 0 and 2 packets:
#   reset: 1 1 1
#   list: 1 1 3
#
# Needs Debian 12 with the libraries that nftables depends on, and unprivileged user namespaces.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
version=$(apt-cache madison nftables | awk '$3 ~ /^1\.0\.6-/ { print $3; exit }')
apt-get download -qq "nftables=$version" "libnftables1=$version" iproute2 2>/dev/null
for package in *.deb; do dpkg-deb --extract "$package" unpacked; done
export PATH=$dir/unpacked/usr/sbin:$dir/unpacked/bin:$PATH LD_LIBRARY_PATH=$dir/unpacked/usr/lib/$(uname -m)-linux-gnu HOME=$dir

cat >count.sh <<'SH'
ip link set lo up
{
  echo 'add table inet t { counter c { }; chain in { type filter hook input priority 0; udp dport 9 counter name c drop; }; }'
  for packets in 1 0 2; do
    sleep 0.3
    for _ in $(seq "$packets"); do echo >/dev/udp/127.0.0.1/9; done
    echo "$1 counters table inet t"
  done
} | nft --interactive | grep -o 'packets [0-9]*' | cut -d' ' -f2 | paste -sd' '
SH
seen=$(for verb in reset list; do echo "$verb: $(unshare --map-root-user --net bash count.sh $verb)"; done)
echo "$seen"
[ "$seen" = $'reset: 1 1 1\nlist: 1 1 3' ]
