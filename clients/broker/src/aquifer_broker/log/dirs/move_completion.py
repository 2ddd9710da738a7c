"""Completes a move between log dirs by swapping in the finished copy."""

from pathlib import Path

from aquifer_broker.log.dirs.guard import LogGuard
from aquifer_broker.log.dirs.log_copy import LogCopy
from aquifer_broker.log.dirs.log_dir import LogDir
from aquifer_broker.log.dirs.move_markers import MOVING_TO_NAME, remove_marker, write_marker
from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.recovery.loader import LogCheckpoints, load_log
from aquifer_broker.log.resources import LogResources
from aquifer_broker.log.state import LogState


async def install_copy(
    log: LogState,
    copy: LogCopy,
    *,
    guard: LogGuard,
    final: Path,
    log_dir: LogDir,
    resources: LogResources,
) -> LogState:
    """Renames a finished copy to `final`, and returns the state that is loaded from it.

    The source directory first gets a marker file, which says that the log may continue in the
    target log dir. If the target is offline after a restart, the marker keeps the stale source from
    being used. A failure undoes the rename and removes the marker.

    Args:
        log: The source log, which must not change during the call.
        guard: The guard of the source log dir.
        log_dir: The target log dir, which gets the log's checkpoints.
        resources: The resources of the target log dir.

    Raises:
        LogStorageError: The source log dir failed.
        OSError: The target log dir failed.
    """
    checkpoints = LogCheckpoints(
        clean_shutdown=True,
        recovery_point=log.log_end_offset,
        log_start_offset=log.log_start_offset,
        high_watermark=log.high_watermark,
    )
    partition, now_ms = log.topic_id_partition, resources.clock.now_ms()
    with guard:
        await on_disk(write_marker, log.directory, MOVING_TO_NAME, log_dir.id)
    try:
        log_dir.checkpoints.take([log])  # Records the log's offsets; `install_future` saves them.
        await on_disk(log_dir.install_future, copy.target, final)
        return await on_disk(load_log, final, partition, log.config, checkpoints, now_ms)
    except BaseException:
        log_dir.checkpoints.forget((partition.topic, partition.partition))
        await on_disk(log_dir.withdraw, copy.target, final)
        with guard:
            await on_disk(remove_marker, log.directory, MOVING_TO_NAME)
        raise
