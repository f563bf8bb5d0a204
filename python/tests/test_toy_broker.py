"""Negative controls: each bug of examples/toy_broker.py must fail by a check's name. FIREDRILL_PROGRAM names firedrill."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


@pytest.mark.parametrize(
    ("bug", "violation"),
    [
        ("none", None),
        ("starve", r"check liveness is violated: .* of user 7\b"),
        ("drop-cross-node", "check lost-acked is violated"),
        ("forget-offline", "check lost-acked is violated"),
    ],
)
def test_toy_broker(tmp_path, bug, violation):
    scenario = tmp_path / "scenario.yaml"
    scenario.write_text((ROOT / "python/examples/toy_broker.yaml").read_text().replace("--bug, none", f"--bug, {bug}"))
    command = [os.environ.get("FIREDRILL_PROGRAM", "firedrill"), "run", scenario, "--out", tmp_path / "run"]
    # The scenario's `python3` must be the one that has this package.
    env = {**os.environ, "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}
    run = subprocess.run(command, cwd=ROOT, env=env, capture_output=True, text=True, timeout=120, check=False)
    output = run.stdout + run.stderr
    assert run.returncode == (7 if violation else 0), output
    assert re.search(violation or "PASS", output, re.MULTILINE), output
