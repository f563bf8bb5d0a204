#!/usr/bin/env python3
"""Runs the commands of a tutorial in a new directory. Usage: tutorials.py FIREDRILL PAGE DIR

- Each line of an `sh` block must exit with 0, or with N if it ends with `# exits with N`.
- A `yaml` block that begins with `# FILE` is saved as that file. If the repository has the file, the block must be its end.
- Each line of a `text` block must begin like a line of the last `sh` block's output, up to its first digit.
- The sections named "Install" are left out, because the caller provides the program and the servers.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
INCONCLUSIVE, ATTEMPTS, TIMEOUT_S = 5, 3, 600


class BusyHost(Exception):
    pass


def run(line, directory):
    print("$", line, flush=True)
    expected = re.search(r"# exits with (\d+)", line)
    ended = subprocess.run(line, shell=True, cwd=directory, timeout=TIMEOUT_S, text=True, capture_output=True)
    output = ended.stderr + ended.stdout
    if ended.returncode == INCONCLUSIVE and "repeat the run on a quieter host" in output:
        raise BusyHost(output)
    if ended.returncode != (int(expected[1]) if expected else 0):
        sys.exit(f"{output}\n`{line}` exited with {ended.returncode}")
    return output


def follow(page, directory):
    shutil.copytree(ROOT / "examples", directory / "examples")
    text = re.sub(r"^## [\d. ]*Install\n.*?(?=^## )", "", page.read_text(), flags=re.M | re.S)
    output = None
    for language, block in re.findall(r"^```(\w*)\n(.*?)^```", text, re.M | re.S):
        if language == "sh":
            output = "".join(run(line, directory) for line in block.replace("\\\n", "").splitlines())
        elif language == "yaml" and block.startswith("# "):
            name, contents = block[2:].split("\n", 1)
            if not (ROOT / name).exists():
                (directory / name).write_text(block)
            elif not (ROOT / name).read_text().endswith(contents):
                sys.exit(f"{page} shows another text than {name} has")
        elif language == "text":
            lines = [" ".join(it.split()) for it in output.splitlines()]
            for shown in block.splitlines():
                start = " ".join(re.split(r"[\d≤]", shown)[0].split())
                if not any(it.startswith(start) for it in lines):
                    sys.exit(f"{output}\n{page} shows a line that this output lacks: {shown}")
        else:
            sys.exit(f"{page} has a block that is neither a command, a file nor an output:\n{block}")
    if output is None:
        sys.exit(f"{page} has no commands")


def main():
    firedrill, page, out = map(Path, sys.argv[1:])
    os.environ["PATH"] = f"{firedrill.resolve().parent}:{os.environ['PATH']}"
    for attempt in range(ATTEMPTS):
        try:
            return follow(page, out / f"{page.stem}-{attempt + 1}")
        except BusyHost as output:
            print(output)
    sys.exit(f"the host was too busy in all {ATTEMPTS} attempts")


main()
