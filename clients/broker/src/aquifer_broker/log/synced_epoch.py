"""Records the latest leader epoch in which a log held everything that the leader was elected with.

A leader can commit inherited records without writing any, so batches alone do not show which log
is the most recent. This file stands in for the missing batch, on the leader and on its followers.
The leader epoch checkpoint cannot: loading and following both drop an epoch without records.
Like a batch, the file reaches the disk when the log is flushed.
"""

import os
import struct
from contextlib import suppress
from dataclasses import replace
from typing import Final

from aquifer_core.cluster_metadata.topology import LogEnd

from aquifer_broker.log.partition_log import PartitionLog
from aquifer_broker.log.values import SYNCED_EPOCH_NAME

# The synced epoch, then the last record's epoch and the end offset of the prefix that it applies to.
_FORMAT: Final = struct.Struct(">iiq")


def save_synced_epoch(log: PartitionLog, epoch: int, end_offset: int) -> None:
    """Records that the log up to `end_offset` holds every record committed before `epoch`.

    Nothing is written if the record before `end_offset` has no known epoch. Nor is anything written
    if that record is of `epoch` itself, because its batch then shows the epoch.

    Raises:
        OSError: The file cannot be written.
    """
    last_epoch = _epoch_before(log, end_offset)
    if 0 <= last_epoch < epoch:
        # Overwritten in place, so a killed process leaves the old or the new value.
        descriptor = os.open(log.directory / SYNCED_EPOCH_NAME, os.O_WRONLY | os.O_CREAT, 0o666)
        with os.fdopen(descriptor, "wb") as file:
            file.write(_FORMAT.pack(epoch, last_epoch, end_offset))


def read_log_end(log: PartitionLog) -> LogEnd:
    """Returns the log's end as elections compare it: its last epoch, end offset and synced epoch.

    The *synced epoch* is the leader epoch in the file. The file also identifies the *prefix*, the
    records that the log had when the file was written. The synced epoch is ignored if the log has
    lost that prefix, or if the last record's epoch is at least as high.

    Raises:
        OSError: The file exists but cannot be read.
    """
    end = LogEnd(leader_epoch=_epoch_before(log, log.log_end_offset), offset=log.log_end_offset)
    with suppress(FileNotFoundError, struct.error):
        synced_epoch, prefix_epoch, prefix_end = _FORMAT.unpack(
            (log.directory / SYNCED_EPOCH_NAME).read_bytes()
        )
        has_prefix = prefix_end <= end.offset and _epoch_before(log, prefix_end) == prefix_epoch
        if has_prefix and synced_epoch > end.leader_epoch:
            return replace(end, synced_epoch=synced_epoch)
    return end


def _epoch_before(log: PartitionLog, offset: int) -> int:
    epoch = log.leader_epochs.epoch_for_offset(offset - 1)
    return -1 if epoch is None else epoch
