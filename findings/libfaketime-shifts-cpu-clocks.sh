#!/usr/bin/env bash
# libfaketime 0.9.10 (Debian 12, 0.9.10-2.1): a processor-time clock whose id comes from pthread_getcpuclockid gets the offset of
# the wall clock, even with FAKETIME_DONT_FAKE_MONOTONIC=1. CLOCK_THREAD_CPUTIME_ID names the same clock, and gets no offset.
#
# Output seen, in whole minutes of processor time that a new thread has used:
#   no offset: 0 by constant, 0 by id
#   1 hour ahead: 0 by constant, 60 by id
#
# firedrill has no way to turn this off, and says so under "Clock faults" in docs/your-own-system.md.
# Needs Debian 12, and its python3.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
apt-get download -qq libfaketime=0.9.10-2.1 2>/dev/null
dpkg-deb --extract libfaketime_*.deb unpacked
library=$(find "$work/unpacked" -name libfaketimeMT.so.1)

cat >used.py <<'END'
import threading, time

clocks = time.CLOCK_THREAD_CPUTIME_ID, time.pthread_getcpuclockid(threading.get_ident())
print("%d by constant, %d by id" % tuple(time.clock_gettime(clock) // 60 for clock in clocks))
END
try() { LD_PRELOAD=$library FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME=$1 /usr/bin/python3 used.py; }
seen="no offset: $(try +0)
1 hour ahead: $(try +1h)"
echo "$seen"
[ "$seen" = "no offset: 0 by constant, 0 by id
1 hour ahead: 0 by constant, 60 by id" ]
