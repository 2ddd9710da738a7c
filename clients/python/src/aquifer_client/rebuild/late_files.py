"""Tells the WAL files that a rebuild has read from those that have reached the bucket afterwards,
as from a lagging replica of it.

A late file may have the only copy of acknowledged records. The store's times cannot identify one,
because replication keeps them.
"""

from bisect import bisect_right
from collections.abc import Iterable, Sequence

from aquifer.metadata.v1 import cluster_recovery_service_pb2 as pb
from aquifer_core.cluster_metadata.wal import WalFileId


def read_files(floor: int, files: Iterable[WalFileId]) -> pb.ReadWalFiles:
    """Describes the files that a rebuild has found above a WAL epoch.

    A broker numbers its files, so that takes little space.
    """
    read = pb.ReadWalFiles(floor=floor)
    following = None
    for broker_id, sequence in sorted({(file.broker_id, file.original.sequence) for file in files}):
        if (broker_id, sequence) != following:
            read.runs.add(broker_id=broker_id, first_sequence=sequence)
        read.runs[-1].count += 1
        following = broker_id, sequence + 1
    return read


def is_late(file: WalFileId, rebuilds: Sequence[pb.ListReadWalFilesResponse]) -> bool:
    """Whether the last rebuild that would have read a file has not found it. `rebuilds` has the latest first."""
    for rebuild in rebuilds:
        if 0 < file.broker_epoch < rebuild.version and file.epoch > rebuild.read_files.floor:
            runs, sequence = rebuild.read_files.runs, file.original.sequence
            place = bisect_right(
                runs,
                (file.broker_id, sequence),
                key=lambda run: (run.broker_id, run.first_sequence),
            )
            return not any(
                run.broker_id == file.broker_id and sequence < run.first_sequence + run.count
                for run in runs[max(0, place - 1) : place]
            )
    return False
