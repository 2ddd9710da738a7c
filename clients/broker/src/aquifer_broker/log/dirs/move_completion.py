"""Completes a move between log dirs by swapping in the finished copy."""

from pathlib import Path

from aquifer_broker.log.dirs.guard import LogGuard
from aquifer_broker.log.dirs.log_copy import LogCopy
from aquifer_broker.log.dirs.log_dir import LogDir
from aquifer_broker.log.dirs.move_markers import MOVING_TO_NAME, leave_note, remove_note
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
    home: LogDir,
    resources: LogResources,
) -> LogState:
    """Renames a finished copy into place and loads it; a failure undoes the rename.

    Args:
        log: The source log, which must not change during the call.
        guard: Guard of the source log dir.
        home: The containing log dir, which gets the log's checkpoints.
        resources: Resources of the target log dir.

    Raises:
        LogStorageError: The old log dir failed.
        OSError: The new log dir failed.
    """
    checkpoints = LogCheckpoints(
        clean_shutdown=True,
        recovery_point=log.log_end_offset,
        log_start_offset=log.log_start_offset,
        high_watermark=log.high_watermark,
    )
    tip, now_ms = log.topic_id_partition, resources.clock.now_ms()
    with guard:
        await on_disk(leave_note, log.directory, MOVING_TO_NAME, home.id)
    try:
        home.checkpoints.take([log])
        await on_disk(home.install_future, copy.target, final)
        return await on_disk(load_log, final, tip, log.config, checkpoints, now_ms)
    except BaseException:
        home.checkpoints.forget((tip.topic, tip.partition))
        await on_disk(home.withdraw, copy.target, final)
        with guard:
            await on_disk(remove_note, log.directory, MOVING_TO_NAME)
        raise
