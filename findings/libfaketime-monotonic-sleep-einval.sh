#!/usr/bin/env bash
# libfaketime 0.9.10 (Debian 12, 0.9.10-2.1): with FAKETIME_DONT_FAKE_MONOTONIC=1, a sleep until an absolute
# CLOCK_MONOTONIC deadline fails with EINVAL, even with an offset of zero. Python 3.11's time.sleep is such a sleep.
# Without the setting, the same sleep works.
#
# Output seen:
#   monotonic faked: slept
#   monotonic real: OSError: [Errno 22] Invalid argument
#
# firedrill needs real monotonic clocks, so it disables this wrapper: harness/backend/src/clock/library.rs.
# Needs Debian 12 and its python3.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
apt-get download -qq libfaketime=0.9.10-2.1 2>/dev/null
dpkg-deb --extract libfaketime_*.deb unpacked
library=$(find "$work/unpacked" -name libfaketimeMT.so.1)

try() {
  env LD_PRELOAD="$library" FAKETIME=+0 "$@" /usr/bin/python3 -c 'import time; time.sleep(0.01); print("slept")' 2>&1 |
    tail -n 1 || true
}
seen="monotonic faked: $(try)
monotonic real: $(try FAKETIME_DONT_FAKE_MONOTONIC=1)"
echo "$seen"
[ "$seen" = "monotonic faked: slept
monotonic real: OSError: [Errno 22] Invalid argument" ]
