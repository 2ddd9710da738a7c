"""Opens log dirs, and gives the new ones their ids."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.ids import KafkaUuid

from aquifer_broker.log.dirs.log_dir import LogDir
from aquifer_broker.log.errors import LogStorageError


def admit_log_dirs(paths: Sequence[Path], open_dir: Callable[[Path], LogDir]) -> list[LogDir]:
    """Opens and locks the entries of `log.dirs`, and gives each new dir an id. Blocks.

    Returns the dirs that were opened. A dir whose disk fails to open is left out.

    Raises:
        InvalidConfigurationError: A dir belongs to another broker, or two share an id.
    """
    dirs: list[LogDir] = []
    try:
        for path in paths:
            with suppress(LogStorageError):
                dirs.append(open_dir(path))
        _check_ids(dirs)
    except BaseException:
        for log_dir in dirs:
            log_dir.close()
        raise
    for log_dir in dirs:
        if log_dir.id == KafkaUuid.ZERO:
            # If the id cannot be written, the guard takes the dir offline.
            with suppress(LogStorageError), log_dir.guard:
                log_dir.identify()
    return dirs


def _check_ids(dirs: Sequence[LogDir]) -> None:
    """Raises `InvalidConfigurationError` if two dirs have the same id. New dirs have none yet."""
    present: dict[KafkaUuid, LogDir] = {}
    for log_dir in dirs:
        other = present.setdefault(log_dir.id, log_dir)
        if other is not log_dir and log_dir.id != KafkaUuid.ZERO:
            raise InvalidConfigurationError(
                f"log.dirs={str(log_dir.path)!r} is not valid: it has the same directory id {log_dir.id}"
                f" as {other.path}, so one is a copy; list only the one that the broker used last"
            )
