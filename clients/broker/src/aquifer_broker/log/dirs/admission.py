"""Opens log dirs and detects missing disks, including empty mount points."""

import errno
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import structlog
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.ids import KafkaUuid

from aquifer_broker.log.dirs.known_dirs import KnownDirs
from aquifer_broker.log.dirs.log_dir import LogDir
from aquifer_broker.log.errors import LogStorageError

logger = structlog.get_logger(__name__)

LOST_DIRS_KEY = "aquifer.lost.log.dirs"


@dataclass(frozen=True, slots=True, kw_only=True)
class AdmittedDirs:
    """The state of the log dirs at start-up.

    Attributes:
        dirs: The dirs that were opened. A refused dir is among them, but offline.
        missing: Descriptions of the unreadable dirs that were not declared lost.
        given_up: Directory ids that were declared lost.
    """

    dirs: Sequence[LogDir]
    missing: Sequence[str]
    given_up: frozenset[KafkaUuid]


def admit_log_dirs(
    paths: Sequence[Path], open_dir: Callable[[Path], LogDir], lost: Collection[KafkaUuid]
) -> AdmittedDirs:
    """Opens each dir, checks it against the dirs' records of each other, and updates those records. Blocks.

    Args:
        paths: `log.dirs`.
        open_dir: Opens and locks a dir.
        lost: Directory ids that the operator declared lost.

    Raises:
        InvalidConfigurationError: A dir belongs to another broker, two share an id, or one declared lost is present.
    """
    dirs: list[LogDir] = []
    failed: list[Path] = []
    try:
        for path in paths:
            try:
                dirs.append(open_dir(path))
            except LogStorageError:
                failed.append(path)
        known = KnownDirs.merged(log_dir.known for log_dir in dirs)
        present = _present(dirs)
        _check_lost(present, lost, known)
    except BaseException:
        for log_dir in dirs:
            log_dir.close()
        raise
    known = KnownDirs(paths=known.paths, given_up=known.given_up | frozenset(lost))
    for directory_id in present.keys() & known.given_up:
        _refuse(
            present[directory_id],
            f"it was declared lost ({directory_id}) and its partitions continued without it; its"
            " data is kept but no longer served: use an empty directory instead",
        )
    away = {
        directory_id: path
        for directory_id, path in known.paths.items()
        if directory_id not in present and directory_id not in known.given_up
    }
    _identify_new(dirs, away)
    _remember(dirs, known)
    return AdmittedDirs(
        dirs=dirs, missing=_missing(dirs, failed, away, known), given_up=known.given_up
    )


def _present(dirs: Sequence[LogDir]) -> dict[KafkaUuid, LogDir]:
    present: dict[KafkaUuid, LogDir] = {}
    for log_dir in dirs:
        if log_dir.id == KafkaUuid.ZERO:
            continue
        other = present.setdefault(log_dir.id, log_dir)
        if other is not log_dir:
            raise InvalidConfigurationError(
                f"log.dirs={str(log_dir.path)!r} is not valid: it has the same directory id {log_dir.id}"
                f" as {other.path}, so one is a copy; list only the one that the broker used last"
            )
    return present


def _check_lost(
    present: Mapping[KafkaUuid, LogDir], lost: Collection[KafkaUuid], known: KnownDirs
) -> None:
    for directory_id in lost:
        if directory_id in present and directory_id not in known.given_up:
            raise InvalidConfigurationError(
                f"{LOST_DIRS_KEY}={str(directory_id)!r} is not valid: {present[directory_id].path}"
                " has this id and is usable; remove the id"
            )


def _identify_new(dirs: Sequence[LogDir], away: Mapping[KafkaUuid, str]) -> None:
    held = {path: directory_id for directory_id, path in away.items()}
    for log_dir in dirs:
        if log_dir.id != KafkaUuid.ZERO:
            continue
        if (directory_id := held.get(str(log_dir.path))) is not None:
            _refuse(
                log_dir,
                "it has no meta.properties, but the broker used a disk here (directory id"
                f" {directory_id}): mount that disk, or if it is permanently lost, set"
                f" {LOST_DIRS_KEY}={directory_id}",
            )
            continue
        # It goes offline if it fails now.
        with suppress(LogStorageError), log_dir.guard:
            log_dir.identify()


def _remember(dirs: Sequence[LogDir], known: KnownDirs) -> None:
    online = [log_dir for log_dir in dirs if log_dir.guard.online]
    now = known.with_present({log_dir.id: str(log_dir.path) for log_dir in online})
    for log_dir in online:
        with suppress(LogStorageError), log_dir.guard:
            log_dir.remember(now)


def _missing(
    dirs: Sequence[LogDir], failed: Sequence[Path], away: Mapping[KafkaUuid, str], known: KnownDirs
) -> list[str]:
    # A path that cannot be opened is either a known missing dir or has unknown contents.
    refused = [
        log_dir.path
        for log_dir in dirs
        if not log_dir.guard.online and log_dir.id not in known.given_up
    ]
    paths = dict.fromkeys(map(str, (*failed, *refused)))
    given_up = {known.paths[dir_id] for dir_id in known.given_up if dir_id in known.paths}
    ids = {path: directory_id for directory_id, path in away.items()}
    missing = [
        f"{path} (directory id {ids[path]})" if path in ids else path
        for path in dict.fromkeys((*paths, *ids))
        if path in ids or path not in given_up
    ]
    for description in missing:
        logger.error("log_dir_missing", log_dir=description)
    return missing


def _refuse(log_dir: LogDir, why: str) -> None:
    log_dir.guard.fail(OSError(errno.ENODEV, why))
