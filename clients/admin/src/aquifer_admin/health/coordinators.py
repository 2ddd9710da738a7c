"""The coordinators and their shards, for `aquifer status`."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, Literal

from aquifer_core.config.topic import is_coordinated
from aquifer_core.errors import AquiferError
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_core.journal.store import ShardInfo, Shards
from aquifer_core.text.amounts import as_duration

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.health.processes import State, failed_check, probe
from aquifer_admin.health.service_watch import ServiceWatch
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Snapshot
from aquifer_admin.services.peer import Role

_STALLED_MS: Final = 300_000
_REBUILD: Final = "see `aquifer metadata rebuild`"


@dataclass(frozen=True, slots=True, kw_only=True)
class CoordinatorState:
    """One coordinator process."""

    address: str
    role: Literal["owner", "standby"]
    state: State
    error: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardState:
    """One shard of the journal. `mirrored_sequence` is None if the bucket cannot be read."""

    shard: int
    owner: str | None
    problem: str | None
    term: int
    head_sequence: int
    mirrored_sequence: int | None
    checkpoint_sequence: int
    floor_lag_ms: int | None


@dataclass(slots=True, kw_only=True)
class CoordinatorStatus:
    """The coordinators and shards, with their findings. All are empty without coordinated topics."""

    coordinators: Sequence[CoordinatorState] = ()
    shards: Sequence[ShardState] = ()
    findings: list[Finding] = field(default_factory=list)


async def coordinator_status(watch: ServiceWatch, snapshot: Snapshot) -> CoordinatorStatus:
    """Checks the coordinators if a topic needs them. A failed lookup is a finding."""
    found = CoordinatorStatus()
    if any(is_coordinated(topic.configs) for topic in snapshot.topics):
        try:
            await _check(watch, found)
        except AquiferError as error:
            found.findings.append(failed_check("coordinators", Role.METADATA, error))
    return found


async def _check(watch: ServiceWatch, found: CoordinatorStatus) -> None:
    session = watch.session
    described = await session.metadata.describe_coordinators()
    if names := described.topics_without_log:
        cause = f"journal: the database has no log for partitions of {', '.join(names)}"
        found.findings.append(FindingCode.JOURNAL_DAMAGED.found("journal", cause, _REBUILD))
    # The mirror is read first, because it follows the head.
    mirrored = None
    try:
        listing = _mirrored_sequences(session, described.cluster_id)
        mirrored = await watch.unless_silent(Role.STORAGE, listing)
    except AquiferError as error:
        found.findings.append(failed_check("journal mirror", Role.STORAGE, error))
    if (shards := await session.metadata.shards()) is None:
        return
    found.shards = [_shard(shards, shard, mirrored) for shard in shards.shards]
    owners = {shard.address for shard in shards.shards if shard.owner and shard.address}
    addresses = sorted(owners.union(described.addresses))
    states = await in_parallel(probe(session.broker(address)) for address in addresses)
    found.coordinators = [
        CoordinatorState(
            address=address,
            role="owner" if address in owners else "standby",
            state=state,
            error=error,
        )
        for address, (state, error) in zip(addresses, states, strict=True)
    ]
    for row in found.coordinators:
        found.findings += _of_coordinator(row, described.impediments.get(row.address, ""))
    is_any_serving = any(row.state is State.SERVING for row in found.coordinators)
    for info, shard in zip(shards.shards, found.shards, strict=True):
        found.findings += _of_shard(shards, info, shard, is_any_serving=is_any_serving)


def _of_coordinator(row: CoordinatorState, impediment: str) -> Iterator[Finding]:
    name = f"coordinator at {row.address}"
    if row.state is not State.SERVING and row.role == "owner":
        remedy = "coordinated topics take no records until it is back or a standby takes over. Start it, or check its log"
        yield FindingCode.COORDINATOR_DOWN.found(name, f"the {name} is {row.state}", remedy)
    elif row.state is not State.SERVING:
        yield FindingCode.COORDINATOR_IMPAIRED.found(
            name, f"the standby {name} is {row.state}", "start it, or check its log"
        )
    elif impediment:
        remedy = "it leaves the lease to any other. If storage and its store are up, check `AQUIFER_COORDINATOR_STORAGE__ENDPOINTS` and the coordinator's log"
        yield FindingCode.COORDINATOR_IMPAIRED.found(
            name, f"the {row.role} {name} is impaired: {impediment}", remedy
        )


def _of_shard(
    shards: Shards, info: ShardInfo, row: ShardState, *, is_any_serving: bool
) -> Iterator[Finding]:
    name = f"shard {info.shard}"
    # A new shard is claimed within a second.
    if not row.owner and (info.term or not is_any_serving):
        cause = f"journal: no coordinator owns {name}, so coordinated topics accept no records"
        yield FindingCode.COORDINATOR_DOWN.found(
            f"{name} without coordinator", cause, "start one, or see its log"
        )
    if info.problem:
        yield FindingCode.SHARD_NOT_SERVED.found(
            name, f"coordinator at {info.address}: {info.problem}", ""
        )
    if (row.mirrored_sequence or 0) > row.head_sequence:
        cause = f"journal: {name} ends at round {row.head_sequence}, but the bucket has round {row.mirrored_sequence}"
        yield FindingCode.DATABASE_OUTDATED.found(
            name, cause, f"the database is out of date, {_REBUILD}"
        )
    # The floor moves in steps of an epoch, which can be long.
    elif row.owner and (row.floor_lag_ms or 0) > max(
        _STALLED_MS, shards.wal_epoch - shards.wal_floor
    ):
        cause = f"the checkpoint of {name} is {as_duration(row.floor_lag_ms)} behind, so its WAL files accumulate"
        yield FindingCode.CHECKPOINT_BEHIND.found(name, cause, "see its coordinator's log")


def _shard(shards: Shards, info: ShardInfo, mirrored: dict[int, int] | None) -> ShardState:
    return ShardState(
        shard=info.shard,
        # A rebuild holds the lease without an address.
        owner=info.address if info.owner and info.address else None,
        problem=info.problem or None,
        term=info.term,
        head_sequence=info.head.sequence,
        mirrored_sequence=None if mirrored is None else mirrored.get(info.shard, 0),
        checkpoint_sequence=info.checkpoint_sequence,
        floor_lag_ms=max(0, shards.wal_floor - info.floor) if info.floor >= 0 else None,
    )


async def _mirrored_sequences(session: Session, cluster_id: str) -> dict[int, int]:
    """The last mirrored round of each shard."""
    last: dict[int, int] = {}
    async with session.storage.list_mirror_objects.open(cluster_id=cluster_id) as pages:
        async for page in pages:
            for name in page.names:
                last[name.shard] = max(last.get(name.shard, 0), name.last_sequence)
    return last
