"""Concurrent remote reads of a fetch, with their own timeout."""

import asyncio
from collections.abc import Sequence
from typing import Final

import structlog
from aquifer_core.errors import (
    ErrorReason,
    OffsetOutOfRangeError,
    QuotaExceededError,
    RemoteResourceNotFoundError,
)
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.fetch.read import PartitionRead
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.protocol.error_codes import error_code_of

logger = structlog.get_logger(__name__)

_DEFAULT_THROTTLE_MS: Final = 100


async def read_remote(services: BrokerServices, reads: Sequence[PartitionRead]) -> int:
    """Runs the remote reads of a fetch concurrently, and stores their records or errors in `reads`.

    A read that exceeds `remote.fetch.max.wait.ms` leaves its partition empty without an error. If
    the partition's remote reads have stalled, it gets KAFKA_STORAGE_ERROR instead.

    Returns the throttle time in ms, which is 0 unless a quota refused a read.
    """
    remote = [read for read in reads if read.remote is not None]
    if not remote:
        return 0
    tasks = {
        asyncio.create_task(
            _read_one(services, read), name=f"remote read {read.target.topic}"
        ): read
        for read in remote
    }
    try:
        _, pending = await asyncio.wait(
            tasks, timeout=services.config.remote_fetch_max_wait_ms / 1000
        )
    finally:
        for task in tasks:
            task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    for task in pending:
        _report_if_stalled(services, tasks[task])
    # Each finished read returned the error of the quota that refused it, or None.
    refusals = [task.result() for task in tasks.keys() - pending]
    throttle_ms = _throttle_ms(remote, refusals)
    is_over_rate = any(
        refusal and refusal.reason is ErrorReason.FETCH_QUOTA for refusal in refusals
    )
    if is_over_rate and not pending and not any(read.size_bytes for read in reads):
        # The response is empty and has not waited yet. It is delayed here, because librdkafka
        # ignores the throttle time and would fetch again at once.
        await asyncio.sleep(min(throttle_ms, services.config.remote_fetch_max_wait_ms) / 1000)
    return throttle_ms


def _throttle_ms(
    reads: Sequence[PartitionRead], refusals: Sequence[QuotaExceededError | None]
) -> int:
    """Returns the longest throttle time that the `refusals` of remote reads ask for, or 0.

    A refusal for a full queue of remote reads is ignored if any of the `reads` got records.
    """
    got_records = any(read.size_bytes for read in reads)
    return max(
        (
            refusal.retry_after_ms or _DEFAULT_THROTTLE_MS
            for refusal in refusals
            if refusal is not None
            and not (got_records and refusal.reason is ErrorReason.READER_QUEUE_FULL)
        ),
        default=0,
    )


def _report_if_stalled(services: BrokerServices, read: PartitionRead) -> None:
    assert services.remote is not None
    assert read.remote is not None
    if services.remote.is_stalled(read.remote):
        read.error = ErrorCode.kafka_storage_error


async def _read_one(services: BrokerServices, read: PartitionRead) -> QuotaExceededError | None:
    """Runs one remote read, and stores its records or its error code in `read`.

    Returns the quota's error if a quota refused the read, and otherwise None.
    """
    assert services.remote is not None
    assert read.remote is not None
    try:
        result = await services.remote.read(read.remote)
    except QuotaExceededError as error:
        return error
    except (OffsetOutOfRangeError, RemoteResourceNotFoundError) as error:
        read.error = _gone(read, error)
    except Exception as error:
        logger.warning("remote_read_failed", partition=str(read.target.topic), error=str(error))
        read.error = ErrorCode.kafka_storage_error
    else:
        read.records = result.records
        read.aborted = result.aborted_transactions
    return None


def _gone(read: PartitionRead, error: Exception) -> ErrorCode:
    """Returns the error code for a remote segment that was deleted during the read.

    It is OFFSET_OUT_OF_RANGE if the offset is below the log start, and otherwise a retriable code.
    """
    assert read.remote is not None
    if read.remote.fetch_offset < read.remote.log.log_start_offset:
        return ErrorCode.offset_out_of_range
    logger.warning("remote_segment_missing", partition=str(read.target.topic), error=str(error))
    # The offset should still exist, so the consumer gets the same code as after a timeout.
    return error_code_of(TimeoutError(), unavailable=ErrorCode.kafka_storage_error)
