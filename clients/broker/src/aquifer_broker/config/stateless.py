"""The settings that `broker.stateless` requires or excludes."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from aquifer_core.config.definitions import refusal

from aquifer_broker.log.dirs.scratch import SCRATCH_NAME

STATELESS: Final = "broker.stateless"
WORKERS: Final = "aquifer.broker.workers"


def check_stateless(values: Mapping[str, Any], given: Mapping[str, str]) -> None:
    """Checks the settings that depend on whether the broker is stateless.

    `values` are the parsed settings, and `given` the texts in the file.

    Raises:
        InvalidConfigurationError: A stateless broker has an id or lacks remote storage, or a broker
            with a disk has several workers.
    """
    if not values[STATELESS]:
        if values[WORKERS] > 1:
            remedy = (
                f"only stateless brokers run as a unit; set {STATELESS}=true, or start each "
                "broker with a disk by itself"
            )
            raise refusal(WORKERS, given[WORKERS], remedy)
        return
    for key in ("node.id", "broker.id"):
        if key in given:
            remedy = f"a stateless broker gets its id from the metadata service; remove it or {STATELESS}"
            raise refusal(key, given[key], remedy)
    if not values["remote.log.storage.enable"]:
        remedy = "a stateless broker keeps all records in remote storage; set remote.log.storage.enable=true"
        raise refusal(STATELESS, "true", remedy)


def log_dirs(values: Mapping[str, Any]) -> tuple[Path, ...]:
    """The configured directories.

    Raises:
        InvalidConfigurationError: A directory is inside a stateless broker's scratch space.
    """
    paths = tuple(map(Path, values["log.dirs"]))
    for path in paths:
        if SCRATCH_NAME in path.absolute().parts:
            remedy = f"stateless brokers empty directories named {SCRATCH_NAME}; use another one"
            raise refusal("log.dirs", str(path), remedy)
    return paths
