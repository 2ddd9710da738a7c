"""Puts back the stray logs from which a recovery continues, before the broker opens its log dirs.

A *stray* is a log whose directory was set aside by renaming it to `*-stray`. A partition is
*adopted* if the recovery continues it from such logs.
"""

from collections.abc import Mapping
from pathlib import Path

import structlog
from aquifer_core.formats.log_dir.segment_files import CLEAN_SHUTDOWN_NAME, partition_directory
from aquifer_rpc.process.paths import exists

from aquifer_broker.log.atomic_file import fsync_directory
from aquifer_broker.log.dirs.checkpoints import DirCheckpoints
from aquifer_broker.log.dirs.inventory import Inventory
from aquifer_broker.log.dirs.log_dir import STRAY_SUFFIX, unique_name
from aquifer_broker.log.dirs.trash import NOTE_NAME

logger = structlog.get_logger(__name__)


def adopt_strays(inventory: Inventory, topic_ids: Mapping[tuple[str, int], str]) -> None:
    """Renames the strays of the adopted partitions into place, and updates `inventory.logs`. Blocks.

    First, the log that has an adopted partition's name is set aside if it is empty or has another
    topic id. This is done even on a broker that has no stray to put back, because an empty log may
    have a higher epoch and would then win the election. Second, each matching stray with records
    takes its partition's name, if that name is free.

    Nothing is deleted, and the call can be repeated after a crash.

    Args:
        topic_ids: The topic id of each adopted partition, by topic name and partition number.

    Raises:
        OSError: The disk failed.
    """
    for path, log in list(inventory.logs.items()):
        topic_id = topic_ids.get((log.topic, log.partition))
        if topic_id is not None and (log.empty or log.topic_id != topic_id):
            _set_aside(path)
            del inventory.logs[path]
    in_place = {(log.topic, log.partition) for log in inventory.logs.values()}
    for path, log in inventory.strays.items():
        key = (log.topic, log.partition)
        is_adopted = topic_ids.get(key) == log.topic_id
        if is_adopted and not log.empty and key not in in_place:
            inventory.logs[_put_back(path, key)] = log


def _set_aside(path: Path) -> None:
    logger.warning("stray_log_put_aside", path=str(path))
    path.rename(path.with_name(unique_name(path.name, STRAY_SUFFIX)))
    fsync_directory(path.parent)


def _put_back(stray: Path, key: tuple[str, int]) -> Path:
    """Renames a stray to its partition's directory name, and returns the new path."""
    log_dir = stray.parent
    path = log_dir / partition_directory(*key)
    if exists(path):  # This directory has no segment, so the inventory does not list it.
        _set_aside(path)
    # The checkpoints under this name belong to the log that replaced the stray, so they are
    # dropped.
    checkpoints = DirCheckpoints(log_dir)
    checkpoints.read()
    checkpoints.forget(key)
    checkpoints.save()
    # The stray may date from a crash, so the log dir must be recovered when it is opened.
    (log_dir / CLEAN_SHUTDOWN_NAME).unlink(missing_ok=True)
    # Without its note file, the log does not count as being in the broker's trash.
    (stray / NOTE_NAME).unlink(missing_ok=True)
    stray.rename(path)
    fsync_directory(log_dir)
    logger.warning("stray_log_adopted", path=str(path), stray=stray.name)
    return path
