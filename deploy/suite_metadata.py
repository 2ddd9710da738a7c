"""Hatch hook that gives the root distribution the dependencies and commands of all its members.

Members are not published, so the root wheel contains their packages instead of requiring them by name.
"""

import tomllib
from pathlib import Path
from typing import Any

from hatchling.metadata.plugin.interface import MetadataHookInterface


class SuiteMetadata(MetadataHookInterface):
    """Merges the `pyproject.toml` files of the configured `members`."""

    def update(self, metadata: dict[str, Any]) -> None:
        """Set the dynamic fields `dependencies`, `optional-dependencies` and `scripts`."""
        projects = [
            tomllib.loads(Path(self.root, member, "pyproject.toml").read_text("utf-8"))["project"]
            for member in self.config["members"]
        ]
        required = {text for project in projects for text in project["dependencies"]}
        metadata["dependencies"] = sorted(required - {project["name"] for project in projects})
        metadata["optional-dependencies"] = {
            extra: texts
            for project in projects
            for extra, texts in project.get("optional-dependencies", {}).items()
        }
        metadata["scripts"] = {
            name: target
            for project in projects
            for name, target in project.get("scripts", {}).items()
        }
