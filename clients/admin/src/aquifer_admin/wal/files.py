"""Lists and verifies WAL files."""

from collections.abc import Collection, Mapping
from contextlib import aclosing
from dataclasses import dataclass

from aquifer_core.cluster_metadata.wal import WalFile, WalFileId
from aquifer_core.errors import CorruptDataError, RemoteResourceNotFoundError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.logs import wal_namespace
from aquifer_rpc.convert import tip_from_pb

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.services.connection import Session
from aquifer_admin.wal.journal import needed_files


@dataclass(frozen=True, slots=True, kw_only=True)
class DamagedFile:
    """A WAL file that a partition needs; its `problem` is `missing` or `corrupt`."""

    partition: int
    file: str
    problem: str


async def recorded_files(session: Session, limit: int = 0) -> list[WalFile]:
    """Lists the WAL files that the metadata service records, oldest first, with the partitions that pin them.

    A `limit` of 0 means all files.
    """
    files = []
    async with aclosing(session.metadata.wal_files(with_pins=True)) as listed:
        async for file in listed:
            files.append(file)
            if len(files) == limit:
                break
    return files


async def scrub_wal(
    session: Session,
    partitions: Collection[TopicIdPartition],
    *,
    coordinated: bool,
    shallow: bool,
    referenced: Mapping[WalFileId, set[TopicIdPartition]],
) -> list[DamagedFile]:
    """Returns the missing and corrupt WAL files, once for each partition that needs them.

    It checks the files that `partitions` need according to the metadata service, and those in
    `referenced`.

    Args:
        coordinated: whether the partitions are coordinated, and not leader-based.
        shallow: whether to skip the verification of the files' contents.
        referenced: more files to check, each with the partitions that refer to it.
    """
    cluster_id = (await session.metadata.describe_wal()).cluster_id
    namespace = wal_namespace(cluster_id) if coordinated else cluster_id
    list_needed_files = needed_files if coordinated else _pinned_files
    problems: dict[tuple[WalFileId, TopicIdPartition], str] = {}
    needed_at_start = await list_needed_files(session, partitions)

    async def check(file: WalFileId) -> None:
        """Records a problem for each partition that needs `file` and is not intact in it."""
        needed_by = needed_at_start.get(file, set()) | referenced.get(file, set())
        problem, intact = "corrupt", set()
        try:
            response = await session.storage.describe_wal_file(
                cluster_id=namespace, name=str(file), verify=not shallow
            )
        except RemoteResourceNotFoundError:
            problem = "missing"
        except CorruptDataError:
            pass  # No partition is intact, so the file counts as corrupt for all.
        else:
            intact = set(map(tip_from_pb, response.partitions))
            intact -= set(map(tip_from_pb, response.corrupt))
        problems.update({(file, partition): problem for partition in needed_by - intact})

    await in_parallel(map(check, needed_at_start.keys() | referenced.keys()))
    # Listed again, because a file may have been released and deleted since.
    still_needed = await list_needed_files(session, partitions) if problems else {}
    return [
        DamagedFile(partition=partition.partition, file=str(file), problem=problem)
        for (file, partition), problem in sorted(problems.items())
        if partition in still_needed.get(file, ()) or partition in referenced.get(file, ())
    ]


async def _pinned_files(
    session: Session, partitions: Collection[TopicIdPartition]
) -> dict[WalFileId, set[TopicIdPartition]]:
    wanted, files = set(partitions), await recorded_files(session)
    return {file.id: users for file in files if (users := wanted.intersection(file.partitions))}
