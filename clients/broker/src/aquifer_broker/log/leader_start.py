"""Records where a log ended when its broker last became the leader.

A leader can commit inherited records without writing any, so batches alone do not show who led
last. The leader epoch checkpoint cannot either: it is written in the background, and loading and
following both drop an epoch without records. Like an append, this file is not fsynced.
"""

import os
import struct
from contextlib import suppress
from dataclasses import replace
from typing import Final

import structlog
from aquifer_core.cluster import LogEnd

from aquifer_broker.log.partition_log import PartitionLog
from aquifer_broker.log.values import LEADER_START_NAME

logger = structlog.get_logger(__name__)

# The epoch led, the epoch of the last record, the log end offset.
_FORMAT: Final = struct.Struct(">iiq")


def save_leader_start(log: PartitionLog, leader_epoch: int) -> bool:
    """Records that the log leads in an epoch; False if the write failed."""
    end = _last_record(log)
    if end.leader_epoch in (-1, leader_epoch):
        return True
    data = _FORMAT.pack(leader_epoch, end.leader_epoch, end.offset)
    try:
        # Overwritten in place, so a killed process leaves the old or the new value.
        descriptor = os.open(log.directory / LEADER_START_NAME, os.O_WRONLY | os.O_CREAT, 0o666)
        with os.fdopen(descriptor, "wb") as file:
            file.write(data)
    except OSError as error:
        logger.warning("leader_start_not_saved", directory=str(log.directory), error=str(error))
        return False
    return True


def read_log_end(log: PartitionLog) -> LogEnd:
    """The log's end as elections compare it.

    Raises:
        OSError: The file exists but cannot be read.
    """
    end = _last_record(log)
    with suppress(FileNotFoundError, struct.error):
        led_epoch, epoch, offset = _FORMAT.unpack((log.directory / LEADER_START_NAME).read_bytes())
        if epoch == end.leader_epoch and offset <= end.offset:
            return replace(end, led_epoch=led_epoch)
    return end


def _last_record(log: PartitionLog) -> LogEnd:
    epoch = log.leader_epochs.epoch_for_offset(log.log_end_offset - 1)
    return LogEnd(leader_epoch=-1 if epoch is None else epoch, offset=log.log_end_offset)
