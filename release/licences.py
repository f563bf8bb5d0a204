#!/usr/bin/env python3
"""Prints the licences of all packages that the manifests depend on, and each distinct text once.

Usage: release/licences.py TARGET MANIFEST...
"""

import json
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

users = defaultdict(set)
for manifest in sys.argv[2:]:
    options = ["--locked", "--all-features", "--format-version=1", "--filter-platform", sys.argv[1], "--manifest-path", manifest]
    for package in json.loads(subprocess.check_output(["cargo", "metadata", *options]))["packages"]:
        # Bundled C libraries have their own files.
        files = Path(package["manifest_path"]).parent.glob("**/*" if package["source"] else "*")
        files = [file for file in files if file.name.upper().startswith(("LICEN", "COPYING", "NOTICE")) and file.is_file()]
        for text in [file.read_text(errors="replace") for file in files] or ["These packages include no licence text."]:
            users[text.strip()].add("{name} {version} ({license})".format(**package))
print("firedrill is licensed under MIT or Apache-2.0. It is built and tested with the Rust packages below.")
for packages, text in sorted((sorted(packages), text) for text, packages in users.items()):
    print("", "=" * 80, *packages, "", text, sep="\n")
