#!/usr/bin/env bash
# libfaketime 0.9.10 (Debian 12, 0.9.10-2.1): with FAKETIME_DONT_FAKE_MONOTONIC=1, a timerfd with an absolute CLOCK_MONOTONIC
# deadline still gets the offset of the wall clock. The call succeeds, and the kernel's timer is off by the whole offset.
# A relative deadline is right.
#
# Output seen, for a timer that is due in 10.5 s:
#   absolute, no offset: 10 s left
#   absolute, 5 minutes behind: 310 s left
#   relative, 5 minutes behind: 10 s left
#
# firedrill needs real monotonic clocks, so it disables this wrapper: harness/backend/src/clock/library.rs.
# Needs Debian 12 on a 64-bit machine, and its python3.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
apt-get download -qq libfaketime=0.9.10-2.1 2>/dev/null
dpkg-deb --extract libfaketime_*.deb unpacked
library=$(find "$work/unpacked" -name libfaketimeMT.so.1)

cat >timer.py <<'END'
import ctypes, re, sys, time

libc, is_absolute = ctypes.CDLL(None), sys.argv[1] == "absolute"
timer = libc.timerfd_create(time.CLOCK_MONOTONIC, 0)
due = divmod(10_500_000_000 + time.monotonic_ns() * is_absolute, 10**9)
assert libc.timerfd_settime(timer, int(is_absolute), (ctypes.c_long * 4)(0, 0, *due), None) == 0
print(re.search(r"it_value: \((\d+)", open(f"/proc/self/fdinfo/{timer}").read())[1], "s left")
END
try() { LD_PRELOAD=$library FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME=$2 /usr/bin/python3 timer.py "$1"; }
seen="absolute, no offset: $(try absolute +0)
absolute, 5 minutes behind: $(try absolute -5m)
relative, 5 minutes behind: $(try relative -5m)"
echo "$seen"
[ "$seen" = "absolute, no offset: 10 s left
absolute, 5 minutes behind: 310 s left
relative, 5 minutes behind: 10 s left" ]
