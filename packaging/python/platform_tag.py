"""Derives a wheel's platform tags from the C library that its binary requires."""

from pathlib import Path
from typing import Any

from elftools.elf.elffile import ELFFile
from hatchling.builders.hooks.plugin.interface import BuildHookInterface

MACHINES = {"EM_X86_64": "x86_64", "EM_AARCH64": "aarch64"}


def platforms(binary: Path) -> list[str]:
    """Platform tags, as PEP 600 and PEP 656 define them."""
    with binary.open("rb") as file:
        elf = ELFFile(file)
        machine = MACHINES[elf["e_machine"]]
        interpreter = elf.get_section_by_name(".interp")
        if interpreter is None:
            return [f"manylinux_2_17_{machine}", f"musllinux_1_1_{machine}"]
        if b"ld-musl" in interpreter.data():
            return [f"musllinux_1_2_{machine}"]
        needs = elf.get_section_by_name(".gnu.version_r").iter_versions()
        names = [version.name for _, versions in needs for version in versions]
    numbers = [name.removeprefix("GLIBC_").split(".") for name in names if "GLIBC_" in name]
    newest = max(tuple(map(int, number)) for number in numbers)
    return [f"manylinux_{newest[0]}_{newest[1]}_{machine}"]


class PlatformTag(BuildHookInterface):
    """Called by hatchling."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Sets the tag of the wheel."""
        build_data["pure_python"] = False
        build_data["tag"] = f"py3-none-{'.'.join(platforms(Path(self.root, 'jeton')))}"
