"""Tests the installer's errors and the body of the GitHub Action. FIREDRILL_PROGRAM names the command."""

import os
import subprocess
from pathlib import Path

import pytest

SCENARIO = """
version: 2
name: outage
description: The only node is down for a while.
seed: 1
system: {{ kind: messaging, nodes: 1, shards: 1, replicas: 1 }}
load: [{{ send: {{ users: 2 }}, rate: 20/s, probe: 20/s }}]
steps: [{{ at: 0s, kill: all, heal_after: {}s }}]
expect: {{ recovery: [send.worst_gap < 8s] }}
"""


@pytest.fixture
def script(tmp_path):
    def run(name, *arguments, **variables):
        env = dict(os.environ, PATH=f"{tmp_path}:{os.environ['PATH']}", **variables)
        ended = subprocess.run([Path(__file__).with_name(name), *arguments], cwd=tmp_path, env=env, capture_output=True, text=True, timeout=300)
        print(ended.stdout, ended.stderr)
        return ended

    return run


def test_silent_failure_of_micromamba_is_reported(script, tmp_path):
    (tmp_path / "micromamba").symlink_to("/bin/false")
    ended = script("firedrill-install", "servers", "valkey")
    assert ended.returncode == 1 and "cannot install valkey: micromamba exited with status 1" in ended.stderr


def test_installer_leaves_a_foreign_directory_alone(script, tmp_path):
    (tmp_path / "postgresql").mkdir()
    assert "holds other files" in script("firedrill-install", ".", "postgres").stderr
    assert os.listdir(tmp_path) == ["postgresql"]


def test_action_passes_only_a_run_that_is_shown_to_be_no_worse(script, tmp_path):
    (tmp_path / "firedrill").symlink_to(os.environ["FIREDRILL_PROGRAM"])
    inputs = dict(SCENARIOS="*.yaml", PACKAGE="", METRICS="failover", GITHUB_STEP_SUMMARY="summary.md")
    for results, seconds, runs, baseline, status in [
        ("base", 1, 7, "", 0),
        ("same", 1, 7, "base", 0),
        ("slower", 5, 7, "base", 6),
        ("too-few", 5, 1, "base", 5),
        ("over-budget", 9, 1, "", 6),
        ("base/inside", 5, 1, "base", 2),
        ("no-baseline", 1, 1, "absent", 2),
    ]:
        (tmp_path / "outage.yaml").write_text(SCENARIO.format(seconds))
        ended = script("action.sh", **inputs, OPTIONS=f"--backend sim --repeat {runs}", BASELINE=baseline, RESULTS=results)
        assert ended.returncode == status, results
    # Subscribers reconnect with jitter, so seven runs cannot rule out a longer gap in the deliveries.
    (tmp_path / "outage.yaml").write_text(SCENARIO.format(1))
    noisy = script("action.sh", **dict(inputs, METRICS="worst_gap"), OPTIONS="--backend sim --repeat 7", BASELINE="base", RESULTS="noisy")
    assert noisy.returncode == 5 and "1 undecided" in noisy.stdout
    assert "no scenario ran" in script("action.sh", **inputs, OPTIONS="--help", BASELINE="", RESULTS="none").stdout
    summary = (tmp_path / "summary.md").read_text()
    assert summary.count("### Compared") == 5 and "### outage seed 1" in summary


def test_action_merges_shards_and_misses_none(script, tmp_path):
    (tmp_path / "firedrill").symlink_to(os.environ["FIREDRILL_PROGRAM"])
    (tmp_path / "outage.yaml").write_text(SCENARIO.format(1))
    inputs = dict(SCENARIOS="*.yaml", PACKAGE="", METRICS="", BASELINE="", OPTIONS="--backend sim --repeat 3", GITHUB_STEP_SUMMARY="summary.md")
    for shard, status in [(1, 5), (2, 0)]:
        assert script("action.sh", **inputs, SHARD=f"{shard}/2", RESULTS=f"shard-{shard}").returncode == 0
        assert script("action.sh", **inputs, MERGE="shard-*", RESULTS=f"merged-{shard}").returncode == status
    assert "3 runs, exit 0" in (tmp_path / "summary.md").read_text()
