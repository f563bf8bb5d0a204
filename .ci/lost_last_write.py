#!/usr/bin/env python3
"""Exits with 0 if a run.json shows only the loss that asynchronous replication allows: the last write before a kill.

Usage: lost_last_write.py RUN_JSON
"""

import json
import pathlib
import re
import sys

# How close to a kill an asynchronous system may have acknowledged a write that it then loses. The acknowledgement may
# arrive after the kill.
REPLICATION_LAG_MS = 50


def lost_only_its_last_write(result):
    """Returns whether the only problem of a run is one lost write, which was acknowledged as the first fault began."""
    lost = next(check for check in result["checks"] if check["name"] == "lost-acked")
    acknowledged = re.search(r"acknowledged ([0-9.]+) s", lost["counterexample"] or "")
    if not acknowledged or lost["violations"] > 1 or len(result["reasons"]) > 1:
        return False
    return abs(float(acknowledged[1]) * 1000 - result["faults"][0]["effective_ms"]) <= REPLICATION_LAG_MS


if __name__ == "__main__":
    sys.exit(not lost_only_its_last_write(json.loads(pathlib.Path(sys.argv[1]).read_text())))
