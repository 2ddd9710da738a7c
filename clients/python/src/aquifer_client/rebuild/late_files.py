"""Tells the WAL files that a rebuild has read from the *late* ones, which reached the bucket afterwards.

A file can arrive late from a lagging replica of the bucket, and may hold the only copy of
acknowledged records. The store's timestamps cannot identify it, because replication preserves them.
So each rebuild records the files that it has read.
"""

from bisect import bisect_right
from collections.abc import Iterable, Sequence

from aquifer.metadata.v1 import cluster_recovery_service_pb2 as pb
from aquifer_core.cluster_metadata.wal import WalFileId


def read_files(floor: int, files: Iterable[WalFileId]) -> pb.ReadWalFiles:
    """Returns the record of the files that a rebuild has found in the WAL epochs above `floor`.

    A broker numbers its files consecutively, so they are stored compactly as runs of sequence
    numbers.
    """
    read = pb.ReadWalFiles(floor=floor)
    next_in_run = None
    for broker_id, sequence in sorted({(file.broker_id, file.original.sequence) for file in files}):
        if (broker_id, sequence) != next_in_run:
            read.runs.add(broker_id=broker_id, first_sequence=sequence)
        read.runs[-1].count += 1
        next_in_run = broker_id, sequence + 1
    return read


def is_late(file: WalFileId, rebuilds: Sequence[pb.ListReadWalFilesResponse]) -> bool:
    """Returns whether a rebuild should have read the file, but did not.

    A rebuild should have read the file if the file is above the rebuild's floor, and was written
    before the rebuild. The file was written before if its broker epoch is below the rebuild's
    version. Only the latest such rebuild counts; `rebuilds` has the latest first.

    A rebuild's record lists the files that it has read as *runs*. A run is a range of consecutive
    sequence numbers of one broker.
    """
    for rebuild in rebuilds:
        if 0 < file.broker_epoch < rebuild.version and file.epoch > rebuild.read_files.floor:
            runs, sequence = rebuild.read_files.runs, file.original.sequence
            place = bisect_right(
                runs,
                (file.broker_id, sequence),
                key=lambda run: (run.broker_id, run.first_sequence),
            )
            # The runs are sorted, so only the last one that starts at or before the file can hold it.
            return not any(
                run.broker_id == file.broker_id and sequence < run.first_sequence + run.count
                for run in runs[max(0, place - 1) : place]
            )
    return False
