"""Generates the firedrill.v1 modules while the wheel is built.

release/build.sh sets FIREDRILL_WHEEL_PREFIX and FIREDRILL_WHEEL_TAG to add its programs.
"""

import os
import tempfile
from pathlib import Path

from grpc_tools import protoc
from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class GenerateStubs(BuildHookInterface):
    def initialize(self, version, build_data):
        self.out = tempfile.TemporaryDirectory()
        proto = Path(self.root) / "proto"
        files = sorted(str(path) for path in proto.glob("v1/*.proto"))
        outputs = [f"--{kind}_out={self.out.name}" for kind in ("python", "pyi", "grpc_python")]
        if protoc.main(["protoc", f"-Ifiredrill={proto}", *outputs, *files]) != 0:
            raise RuntimeError(f"failed to compile {proto}; install the package from a complete checkout")
        build_data["force_include"][f"{self.out.name}/firedrill/v1"] = "firedrill/v1"
        if prefix := os.environ.get("FIREDRILL_WHEEL_PREFIX"):
            build_data.update(pure_python=False, tag=os.environ["FIREDRILL_WHEEL_TAG"])
            build_data["shared_data"].update({f"{prefix}/{name}": name for name in ("bin", "share")})

    def finalize(self, version, build_data, artifact_path):
        self.out.cleanup()
