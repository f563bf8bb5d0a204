"""Generates the firedrill.v1 modules from ../proto while the wheel is built."""

import tempfile
from pathlib import Path

from grpc_tools import protoc
from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class GenerateStubs(BuildHookInterface):
    def initialize(self, version, build_data):
        self.out = tempfile.TemporaryDirectory()
        proto = Path(self.root).parent / "proto"
        files = sorted(str(path) for path in proto.glob("firedrill/v1/*.proto"))
        outputs = [f"--{kind}_out={self.out.name}" for kind in ("python", "pyi", "grpc_python")]
        if protoc.main(["protoc", f"-I{proto}", *outputs, *files]) != 0:
            raise RuntimeError(f"failed to compile {proto}; install the package from a complete checkout")
        build_data["force_include"][f"{self.out.name}/firedrill/v1"] = "firedrill/v1"

    def finalize(self, version, build_data, artifact_path):
        self.out.cleanup()
