"""The coordinators and their shards, for `aquifer status`."""

from collections.abc import Callable, Coroutine, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import Any, Final

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as cluster_pb2
from aquifer.metadata.v1 import wal_metadata_service_pb2 as pb
from aquifer.metadata.v1.wal_metadata_service_pb2_grpc import WalMetadataServiceStub
from aquifer.storage.v1 import journal_mirror_service_pb2 as mirror_pb2
from aquifer.storage.v1.journal_mirror_service_pb2_grpc import JournalMirrorServiceStub
from aquifer_core.config.topic import is_coordinated
from aquifer_core.errors import AquiferError
from aquifer_core.journal.store import ShardInfo, Shards
from rich.console import RenderableType

from aquifer_admin.cluster import in_parallel
from aquifer_admin.connection import Peer, Role, Session
from aquifer_admin.coordinated.journal import read_shards
from aquifer_admin.documents import Document
from aquifer_admin.render import Column, as_duration, table

_STALLED_MS: Final = 300_000
_COORDINATOR: Final = (
    Column(key="address", header="ADDRESS"),
    Column(key="role", header="ROLE"),
    Column(key="state", header="STATE", bad=lambda state: state != "serving"),
    Column(key="error", header="ERROR", wraps=True),
)
_SHARD: Final = (
    Column(key="shard", header="SHARD", justify="right"),
    Column(key="owner", header="OWNER", bad=lambda owner: owner is None),
    Column(key="head_sequence", header="HEAD", justify="right"),
    Column(key="mirrored_sequence", header="MIRRORED", justify="right"),
    Column(key="checkpoint_sequence", header="CHECKPOINTED", justify="right"),
    Column(key="floor_lag_ms", header="FLOOR LAG", show=as_duration, justify="right"),
)

Health = Callable[[Peer], Coroutine[Any, Any, Document]]
"""Gives a server's `state` and `error`."""


@dataclass(slots=True, kw_only=True)
class CoordinatorStatus:
    """Without coordinated topics it has no shards and no findings."""

    coordinators: Sequence[Document] = ()
    shards: Sequence[Document] = ()
    down: list[str] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    def tables(self) -> list[RenderableType]:
        """None without coordinated topics."""
        if not self.shards:
            return []
        return [
            table("Coordinators", _COORDINATOR, self.coordinators),
            table("Journal", _SHARD, self.shards),
        ]


async def coordinator_status(
    session: Session, snapshot: cluster_pb2.ClusterSnapshot, health: Health
) -> CoordinatorStatus:
    """Checks the coordinators if a topic needs them. A failed lookup is among the errors."""
    found = CoordinatorStatus()
    if any(is_coordinated(each.configs) for each in snapshot.topics):
        try:
            await _check(session, health, found)
        except AquiferError as error:
            found.errors.append(f"coordinators: {error.message}")
    return found


async def _check(session: Session, health: Health, found: CoordinatorStatus) -> None:
    metadata = session.peer(Role.METADATA)
    stub = WalMetadataServiceStub(metadata.channel)
    described = await metadata.ask(stub.DescribeCoordinators, pb.DescribeCoordinatorsRequest())
    if names := described.topics_without_log:
        found.errors.append(
            f"journal: the database has no log for partitions of {', '.join(names)};"
            " see `aquifer metadata rebuild`"
        )
    # The mirror is read first, because it follows the head.
    mirrored = None
    try:
        mirrored = await _mirrored_sequences(session, described.cluster_id)
    except AquiferError as error:
        found.errors.append(f"journal mirror: {error.message}")
    if (shards := await read_shards(session)) is None:
        return
    found.shards = [_shard(shards, each, mirrored) for each in shards.shards]
    owners = {each.address for each in shards.shards if each.owner and each.address}
    addresses = sorted(owners.union(described.addresses))
    states = await in_parallel(health(session.broker(address)) for address in addresses)
    found.coordinators = [
        {"address": address, "role": "owner" if address in owners else "standby", **state}
        for address, state in zip(addresses, states, strict=True)
    ]
    for row in found.coordinators:
        if row["state"] != "serving" and row["role"] == "owner":
            found.down.append(f"coordinator at {row['address']}")
        elif row["state"] != "serving":
            found.warnings.append(f"the standby coordinator at {row['address']} is {row['state']}")
    is_any_serving = any(row["state"] == "serving" for row in found.coordinators)
    for info, row in zip(shards.shards, found.shards, strict=True):
        # A new shard is claimed within a second.
        if not row["owner"] and (info.term or not is_any_serving):
            found.down.append(f"shard {info.shard} without coordinator")
            found.errors.append(
                f"journal: no coordinator owns shard {info.shard}, so coordinated topics accept no"
                " records; start one, or see its log"
            )
        if info.problem:
            found.errors.append(f"coordinator at {info.address}: {info.problem}")
        _check_progress(shards, row, found)


def _check_progress(shards: Shards, row: Document, found: CoordinatorStatus) -> None:
    if (row["mirrored_sequence"] or 0) > row["head_sequence"]:
        found.errors.append(
            f"journal: shard {row['shard']} ends at round {row['head_sequence']}, but the bucket has round"
            f" {row['mirrored_sequence']}; the database is out of date, see `aquifer metadata rebuild`"
        )
    # The floor moves in steps of an epoch, which can be long.
    elif row["owner"] and (row["floor_lag_ms"] or 0) > max(
        _STALLED_MS, shards.wal_epoch - shards.wal_floor
    ):
        found.warnings.append(
            f"the checkpoint of shard {row['shard']} is {as_duration(row['floor_lag_ms'])} behind,"
            " so its WAL files accumulate; see its coordinator's log"
        )


def _shard(shards: Shards, info: ShardInfo, mirrored: dict[int, int] | None) -> Document:
    return {
        "shard": info.shard,
        # A rebuild holds the lease without an address.
        "owner": info.address if info.owner and info.address else None,
        "problem": info.problem or None,
        "term": info.term,
        "head_sequence": info.head.sequence,
        "mirrored_sequence": None if mirrored is None else mirrored.get(info.shard, 0),
        "checkpoint_sequence": info.checkpoint_sequence,
        "floor_lag_ms": max(0, shards.wal_floor - info.floor) if info.floor >= 0 else None,
    }


async def _mirrored_sequences(session: Session, cluster_id: str) -> dict[int, int]:
    """The last mirrored round of each shard."""
    peer = session.peer(Role.STORAGE)
    stub = JournalMirrorServiceStub(peer.channel)
    request = mirror_pb2.ListMirrorObjectsRequest(cluster_id=cluster_id)
    last: dict[int, int] = {}
    async with aclosing(peer.read(stub.ListMirrorObjects, request)) as pages:
        async for page in pages:
            for name in page.names:
                last[name.shard] = max(last.get(name.shard, 0), name.last_sequence)
    return last
