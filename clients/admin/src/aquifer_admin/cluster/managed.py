"""Queries the managers for partition state."""

from collections.abc import Sequence
from contextlib import aclosing
from typing import NamedTuple

from aquifer.common.v1 import partition_pb2
from aquifer.manager.v1 import remote_log_manager_service_pb2 as manager_pb2
from aquifer.manager.v1.remote_log_manager_service_pb2_grpc import RemoteLogManagerServiceStub
from aquifer_core.errors import ErrorReason, RemoteResourceNotFoundError

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.output import documents
from aquifer_admin.output.documents import Document
from aquifer_admin.services.connection import Peer, Role, Session


class Listing(NamedTuple):
    """`total` also counts the partitions that have no row."""

    rows: list[Document]
    total: int


class _Listed(NamedTuple):
    key: tuple[str, int]
    rank: tuple[int, bool]
    row: Document | None


async def read_partitions(
    session: Session, topic: str, managers: Sequence[Peer] | None = None
) -> list[Document]:
    """State of all partitions of all managers, or of some, each partition once."""
    peers = session.replicas(Role.MANAGER) if managers is None else managers
    return (await _read_all(peers, manager_pb2.ListPartitionsRequest(topic=topic))).rows


async def read_briefly(session: Session) -> Listing:
    """Only partitions with a pause, copy lag or a failing task are sure to have a row."""
    return await _read_all(
        session.replicas(Role.MANAGER), manager_pb2.ListPartitionsRequest(brief=True)
    )


async def _read_all(peers: Sequence[Peer], request: manager_pb2.ListPartitionsRequest) -> Listing:
    # A partition that moved may still be listed by its old manager; the leader's manager takes
    # precedence.
    best: dict[tuple[str, int], _Listed] = {}
    for listing in await in_parallel(_read_one(peer, request) for peer in peers):
        for each in listing:
            if each.rank > best.setdefault(each.key, each).rank:
                best[each.key] = each
    rows = (each.row for each in best.values() if each.row)
    return Listing(sorted(rows, key=lambda row: (row["topic"], row["partition"])), len(best))


async def _read_one(peer: Peer, request: manager_pb2.ListPartitionsRequest) -> list[_Listed]:
    stub, found = RemoteLogManagerServiceStub(peer.channel), list[_Listed]()
    async with aclosing(peer.read(stub.ListPartitions, request)) as pages:
        async for page in pages:
            found += (
                _Listed((each.topic_id, each.partition), (each.leader_epoch, each.leader), None)
                for each in page.up_to_date
            )
            for state in page.partitions:
                row = documents.partition_state(state, peer.address)
                key = row["topic_id"], row["partition"]
                found.append(_Listed(key, (state.leader_epoch, state.leader), row))
    return found


async def managers_of(
    session: Session, where: partition_pb2.TopicIdPartition
) -> list[tuple[Peer, manager_pb2.PartitionState]]:
    """The managers that know a partition, the leader's manager first."""
    known: list[tuple[Peer, manager_pb2.PartitionState]] = []
    request = manager_pb2.DescribePartitionRequest(topic_id_partition=where)
    for peer in session.replicas(Role.MANAGER):
        stub = RemoteLogManagerServiceStub(peer.channel)
        try:
            answer = await peer.ask(stub.DescribePartition, request)
        except RemoteResourceNotFoundError:
            continue
        known.append((peer, answer.partition))
    return sorted(known, key=lambda each: (each[1].leader_epoch, each[1].leader), reverse=True)


async def find_manager(
    session: Session, where: partition_pb2.TopicIdPartition
) -> tuple[Peer, manager_pb2.PartitionState]:
    """The manager of the partition's leader, or else any that knows the partition."""
    known = await managers_of(session, where)
    if not known:
        raise RemoteResourceNotFoundError(
            f"{where.topic}-{where.partition} is not registered with any manager; check that the"
            " topic is tiered and its leader is alive (`aquifer status`)",
            reason=ErrorReason.PARTITION_NOT_FOUND,
            metadata={"topicIdPartition": f"{where.topic_id}:{where.topic}-{where.partition}"},
        )
    return known[0]
