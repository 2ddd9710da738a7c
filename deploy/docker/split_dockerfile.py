"""Writes the stages of each target to its member's folder, for `docker build -f FOLDER/Dockerfile .`.

A Dockerfile can neither include another nor see its own path, so a link could not select a target.
"""

import re
from pathlib import Path

_ROOT = Path(__file__).resolve().parents[2]
_HEADER = (
    "# Generated from the root Dockerfile by deploy/docker/split_dockerfile.py. Do not edit.\n"
)


def split() -> dict[Path, str]:
    """The text of each generated file."""
    text = re.sub(r"(?m)^(#.*)?\n", "", (_ROOT / "Dockerfile").read_text())
    stages = {each.split()[3]: each for each in re.split(r"(?m)^(?=FROM )", text) if each}
    return {
        folder / "Dockerfile": _HEADER
        + "".join(stages[each] for each in ("build", f"{name}-build", "runtime", name))
        for folder in (*_ROOT.glob("services/*"), *_ROOT.glob("clients/*"))
        if (name := folder.name) in stages
    }


if __name__ == "__main__":
    for path, content in split().items():
        path.write_text(content)
