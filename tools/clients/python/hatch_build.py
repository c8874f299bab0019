"""Build hook that adds `quipu.py` and `verify.py` to the package, as `quipu/__init__.py` and `quipu/verify.py`.

The two files stay outside `src/quipu` because programs also copy them, or import them from this folder.
"""

from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


def find_verifier(folder: Path) -> Path:
    """In a clone, `verify.py` is a symbolic link. Git for Windows checks it out as a file that holds the target."""
    path = folder / "verify.py"
    if path.is_file() and (text := path.read_text(encoding="utf-8")).startswith("../"):
        path = folder / text
    if not path.is_file():
        raise FileNotFoundError("verify.py links to tools/verifiers; install from a whole clone, or copy with `cp -rL`")
    return path.resolve()


class SourceFiles(BuildHookInterface):  # type: ignore[type-arg]
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version == "editable":
            raise ValueError(f"editable installs are not supported; omit -e, or add {self.root} to PYTHONPATH")
        folder = Path(self.root)
        is_wheel = self.target_name == "wheel"
        build_data["force_include"][str(folder / "quipu.py")] = "quipu/__init__.py" if is_wheel else "quipu.py"
        build_data["force_include"][str(find_verifier(folder))] = "quipu/verify.py" if is_wheel else "verify.py"
