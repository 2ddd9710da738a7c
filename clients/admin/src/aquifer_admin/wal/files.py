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
    """The catalog's files, oldest first, with the partitions that pin them. Limit 0: all."""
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
    """Finds missing and corrupt files among those that the partitions need according to metadata,
    and the `referenced` ones.
    """
    cluster_id = (await session.metadata.describe_wal()).cluster_id
    namespace = wal_namespace(cluster_id) if coordinated else cluster_id
    files_of = needed_files if coordinated else _pinned_files
    found: dict[tuple[WalFileId, TopicIdPartition], str] = {}
    listed = await files_of(session, partitions)

    async def check(file: WalFileId) -> None:
        users = listed.get(file, set()) | referenced.get(file, set())
        problem, intact = "corrupt", set()
        try:
            response = await session.storage.describe_wal_file(
                cluster_id=namespace, name=str(file), verify=not shallow
            )
        except RemoteResourceNotFoundError:
            problem = "missing"
        except CorruptDataError:
            pass
        else:
            intact = set(map(tip_from_pb, response.partitions))
            intact -= set(map(tip_from_pb, response.corrupt))
        found.update({(file, partition): problem for partition in users - intact})

    await in_parallel(map(check, listed.keys() | referenced.keys()))
    # Listed again, because a file may have been released and deleted since.
    needed = await files_of(session, partitions) if found else {}
    return [
        DamagedFile(partition=partition.partition, file=str(file), problem=problem)
        for (file, partition), problem in sorted(found.items())
        if partition in needed.get(file, ()) or partition in referenced.get(file, ())
    ]


async def _pinned_files(
    session: Session, partitions: Collection[TopicIdPartition]
) -> dict[WalFileId, set[TopicIdPartition]]:
    wanted, files = set(partitions), await recorded_files(session)
    return {file.id: users for file in files if (users := wanted.intersection(file.partitions))}
