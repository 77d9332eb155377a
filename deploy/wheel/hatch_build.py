"""Puts the program chorale into a wheel, from which pip installs it like a script.

$CHORALE_BINARY is the program, by default that of make build. $CHORALE_TARGET is its system, such as linux/arm64, by
default this one.
"""

import os
import platform
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

# A program for Linux is static, so it suits each C library.
TAGS = {
    "linux/amd64": "manylinux_2_17_x86_64.musllinux_1_1_x86_64",
    "linux/arm64": "manylinux_2_17_aarch64.musllinux_1_1_aarch64",
    "darwin/amd64": "macosx_12_0_x86_64",
    "darwin/arm64": "macosx_12_0_arm64",
}
GO_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}


class ProgramHook(BuildHookInterface[Any]):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        program = Path(os.environ.get("CHORALE_BINARY") or Path(self.root, "../../bin/chorale")).resolve()
        if not program.is_file():
            raise FileNotFoundError(f"{program} is missing: run make build, or set CHORALE_BINARY")

        this_system = f"{platform.system().lower()}/{GO_ARCHITECTURES.get(platform.machine(), platform.machine())}"
        target = os.environ.get("CHORALE_TARGET") or this_system
        if target not in TAGS:
            raise ValueError(f"chorale doesn't run on {target}: set CHORALE_TARGET to one of {', '.join(TAGS)}")

        build_data["tag"] = "py3-none-" + TAGS[target]
        build_data["pure_python"] = False
        build_data["shared_scripts"] = {str(program): "chorale"}
