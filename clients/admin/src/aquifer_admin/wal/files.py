"""Lists, verifies and rewraps WAL files."""

from collections.abc import Collection, Mapping
from contextlib import aclosing

from aquifer.metadata.v1 import wal_metadata_service_pb2 as catalog_pb2
from aquifer.metadata.v1.wal_metadata_service_pb2_grpc import WalMetadataServiceStub
from aquifer.storage.v1 import wal_storage_service_pb2 as storage_pb2
from aquifer.storage.v1.wal_storage_service_pb2_grpc import WalStorageServiceStub
from aquifer_core.cluster_metadata.wal import WalFile, WalFileId
from aquifer_core.errors import AquiferError, CorruptDataError, RemoteResourceNotFoundError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.logs import wal_namespace
from aquifer_rpc.convert import tip_from_pb
from aquifer_rpc.errors import is_unimplemented
from aquifer_rpc.wal_convert import file_from_pb

from aquifer_admin.output.documents import Document
from aquifer_admin.services.connection import Role, Session
from aquifer_admin.wal.journal import needed_files


async def describe_wal(session: Session) -> catalog_pb2.DescribeWalResponse:
    """The catalog's summary."""
    peer = session.peer(Role.METADATA)
    stub = WalMetadataServiceStub(peer.channel)
    return await peer.ask(stub.DescribeWal, catalog_pb2.DescribeWalRequest())


async def recorded_files(session: Session, limit: int = 0) -> list[WalFile]:
    """The catalog's files, oldest first, with the partitions that pin them. Limit 0: all."""
    peer = session.peer(Role.METADATA)
    stub = WalMetadataServiceStub(peer.channel)
    responses = peer.read(stub.ListWalFiles, catalog_pb2.ListWalFilesRequest(with_pins=True))
    files = []
    async with aclosing(responses):
        async for each in responses:
            files.append(file_from_pb(each.file))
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
) -> list[Document]:
    """Finds missing and corrupt files among those that the partitions need according to metadata, and the `referenced` ones."""
    cluster_id = (await describe_wal(session)).cluster_id
    namespace = wal_namespace(cluster_id) if coordinated else cluster_id
    files_of = needed_files if coordinated else _pinned_files
    peer = session.peer(Role.STORAGE)
    stub = WalStorageServiceStub(peer.channel)
    found: dict[tuple[WalFileId, TopicIdPartition], str] = {}
    listed = await files_of(session, partitions)
    for file in listed.keys() | referenced.keys():
        users = listed.get(file, set()) | referenced.get(file, set())
        request = storage_pb2.DescribeWalFileRequest(
            cluster_id=namespace, name=str(file), verify=not shallow
        )
        problem, intact = "corrupt", set()
        try:
            response = await peer.ask(stub.DescribeWalFile, request)
        except RemoteResourceNotFoundError:
            problem = "missing"
        except CorruptDataError:
            pass
        else:
            intact = set(map(tip_from_pb, response.partitions))
            intact -= set(map(tip_from_pb, response.corrupt))
        found |= {(file, each): problem for each in users - intact}
    # Listed again, because a file may have been released and deleted since.
    needed = await files_of(session, partitions) if found else {}
    return [
        {"partition": each.partition, "file": str(file), "problem": problem}
        for (file, each), problem in sorted(found.items())
        if each in needed.get(file, ()) or each in referenced.get(file, ())
    ]


async def _pinned_files(
    session: Session, partitions: Collection[TopicIdPartition]
) -> dict[WalFileId, set[TopicIdPartition]]:
    wanted, files = set(partitions), await recorded_files(session)
    return {file.id: users for file in files if (users := wanted.intersection(file.partitions))}


async def rewrap_wal(session: Session, key_id: str, timeout_s: float) -> int:
    """Moves files from a key to the active one and returns their number. An older service has none."""
    peer = session.peer(Role.STORAGE)
    stub = WalStorageServiceStub(peer.channel)
    request = storage_pb2.RewrapWalFilesRequest(key_id=key_id)
    try:
        return (await peer.ask(stub.RewrapWalFiles, request, timeout_s=timeout_s)).rewrapped
    except AquiferError as error:
        if isinstance(error.__cause__, AquiferError) and is_unimplemented(error.__cause__):
            return 0
        raise
