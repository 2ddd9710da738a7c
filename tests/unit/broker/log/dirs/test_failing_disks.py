"""A disk failure is detected even if the waiting caller was cancelled."""

import asyncio
import errno

import pytest
from aquifer_broker.log.errors import LogStorageError
from aquifer_broker.log.partition_log import PartitionLog
from aquifer_core.errors import NotLeaderError
from fixtures.broker.logs import LogWorkshop, client_batch
from fixtures.faults.held_disk import HeldCall


async def flushing(
    workshop: LogWorkshop, monkeypatch: pytest.MonkeyPatch, failure: OSError
) -> tuple[PartitionLog, HeldCall, asyncio.Task[None]]:
    """A log with a record whose flush has begun and will fail once it is released."""
    log = await workshop.open()
    await log.append(client_batch(), leader_epoch=0)
    held = HeldCall(monkeypatch, "fdatasync", lambda path: path.endswith(".log"), error=failure)
    flush = asyncio.create_task(log.flush())
    await held.wait_reached()
    return log, held, flush


async def test_a_failed_flush_that_was_cancelled_takes_the_dir_offline(
    workshop: LogWorkshop, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The kernel reports a failed write once: the next flush would succeed, and move the recovery
    point past what is lost.
    """
    failure = OSError(errno.EIO, "Input/output error")
    log, held, flush = await flushing(workshop, monkeypatch, failure)

    flush.cancel()
    held.let_go()
    with pytest.raises(asyncio.CancelledError):
        await flush

    assert workshop.guard.error is failure
    with pytest.raises(LogStorageError):
        await log.flush()
    assert log.recovery_point == 0


async def test_failure_on_deleted_log_is_ignored(
    workshop: LogWorkshop, monkeypatch: pytest.MonkeyPatch
) -> None:
    failure = FileNotFoundError(errno.ENOENT, "No such file")
    log, held, flush = await flushing(workshop, monkeypatch, failure)
    retirement = asyncio.create_task(log.retire())
    await asyncio.sleep(0)

    flush.cancel()
    held.let_go()
    with pytest.raises(asyncio.CancelledError):
        await flush
    await retirement

    assert workshop.guard.online
    with pytest.raises(NotLeaderError):
        await log.flush()


async def test_cancelled_flush_without_descriptors_keeps_dir_online(
    workshop: LogWorkshop, monkeypatch: pytest.MonkeyPatch
) -> None:
    failure = OSError(errno.EMFILE, "Too many open files")
    log, held, flush = await flushing(workshop, monkeypatch, failure)

    flush.cancel()
    held.let_go()
    with pytest.raises(asyncio.CancelledError):
        await flush

    assert workshop.guard.online
    await log.flush()
    assert log.recovery_point == 1
