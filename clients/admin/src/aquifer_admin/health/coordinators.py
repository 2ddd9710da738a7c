"""Checks the batch coordinators and their shards, for `aquifer status`.

A shard's journal is a series of *rounds*, numbered by their *sequence*. The *head* is the last
round in the database, and the *mirror* is the journal's copy in the bucket. Each rebuild begins a
new *generation* of rounds. A coordinator's *impediment* is what keeps it from taking shards, and
its *load* is the share of a core that it uses.
"""

import asyncio
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Final, Literal

from aquifer_core.config.linked import link_of
from aquifer_core.config.topic import is_coordinated
from aquifer_core.errors import AquiferError
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_core.journal.generations import generation_of
from aquifer_core.journal.shards import BUSY_LOAD, SHARDING_COORDINATORS
from aquifer_core.journal.store import LEASE_S, ShardInfo, Shards
from aquifer_core.text.amounts import as_duration

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.health.processes import State, failed_check, probe
from aquifer_admin.health.service_watch import ServiceWatch
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Snapshot
from aquifer_admin.services.peer import Role

_STALLED_MS: Final = 300_000
_CLAIM_POLL_S: Final = 0.25
_REBUILD: Final = "see `aquifer metadata rebuild`"


@dataclass(frozen=True, slots=True, kw_only=True)
class CoordinatorState:
    """One coordinator process. `load` is the share of a core that its `shards` use."""

    address: str
    role: Literal["owner", "standby"]
    state: State
    error: str | None
    shards: Sequence[int]
    load: float


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardState:
    """One shard of the journal.

    `mirrored_sequence` is None if the bucket cannot be read. `load` and the rate are those of the
    last minute.
    """

    shard: int
    owner: str | None
    problem: str | None
    term: int
    head_sequence: int
    mirrored_sequence: int | None
    checkpoint_sequence: int
    floor_lag_ms: int | None
    partitions: int
    load: float
    batches_per_s: float


@dataclass(slots=True, kw_only=True)
class CoordinatorStatus:
    """The coordinators and shards, with their findings. All are empty without coordinated topics.

    Attributes:
        note: Why running coordinators take no load; empty if each has a shard.
        scopes: The shards that each finding concerns, unless it concerns all.
    """

    coordinators: Sequence[CoordinatorState] = ()
    shards: Sequence[ShardState] = ()
    findings: list[Finding] = field(default_factory=list)
    note: str = ""
    scopes: dict[Finding, Collection[int]] = field(default_factory=dict)

    def add(self, findings: Iterator[Finding], shards: Collection[int]) -> None:
        """Adds findings that concern only `shards`. That the database is outdated concerns all shards."""
        for finding in findings:
            self.findings.append(finding)
            if finding.code != FindingCode.DATABASE_OUTDATED:
                self.scopes[finding] = shards

    def findings_of(self, shards: set[int]) -> list[Finding]:
        """Returns the findings that concern any of these shards."""
        return [
            finding
            for finding in self.findings
            if not shards.isdisjoint(self.scopes.get(finding, shards))
        ]


async def coordinator_status(watch: ServiceWatch, snapshot: Snapshot) -> CoordinatorStatus:
    """Checks the coordinators if there is a coordinated topic. A failed lookup is a finding."""
    status = CoordinatorStatus()
    if topics := [topic for topic in snapshot.topics if is_coordinated(topic.configs)]:
        # A linked topic joins the journal at its promotion.
        in_journal = (topic for topic in topics if link_of(topic.configs) is None)
        partitions = Counter(info.shard for topic in in_journal for info in topic.partitions)
        try:
            await _check(watch, status, partitions)
        except AquiferError as error:
            status.findings.append(failed_check("coordinators", Role.METADATA, error))
    return status


async def _check(watch: ServiceWatch, status: CoordinatorStatus, partitions: Counter[int]) -> None:
    """Fills `status` with the coordinators, the shards and their findings.

    `partitions` has the number of partitions in each shard.
    """
    session = watch.session
    described = await session.metadata.describe_coordinators()
    if names := described.topics_without_log:
        cause = f"journal: the database has no log for partitions of {', '.join(names)}"
        status.findings.append(FindingCode.JOURNAL_DAMAGED.found("journal", cause, _REBUILD))
    # A mirror that is ahead of a shard's head shows that the database is outdated. Both keep
    # advancing, so the mirror must be read first, or a healthy database could look outdated.
    mirrored = None
    try:
        listing = _mirrored_sequences(session, described.cluster_id)
        mirrored = await watch.unless_silent(Role.STORAGE, listing)
    except AquiferError as error:
        status.findings.append(failed_check("journal mirror", Role.STORAGE, error))
    shards = await _shards_once_claimed(session, has_coordinators=bool(described.addresses))
    status.shards = [
        _shard(shards, info, mirrored, partitions[info.shard]) for info in shards.shards
    ]
    owner_addresses = {row.owner for row in status.shards if row.owner}
    addresses = sorted(owner_addresses.union(described.addresses))
    states = await in_parallel(probe(session.broker(address)) for address in addresses)
    status.coordinators = [
        _coordinator(address, state, error, status.shards)
        for address, (state, error) in zip(addresses, states, strict=True)
    ]
    working = [
        row
        for row in status.coordinators
        if row.state is State.SERVING and row.address not in described.impediments
    ]
    for row in status.coordinators:
        status.add(
            _coordinator_findings(row, described.impediments.get(row.address, "")), row.shards
        )
        status.add(_load_findings(row, working, status.shards), row.shards)
    for info, shard in zip(shards.shards, status.shards, strict=True):
        status.add(_shard_findings(shards, info, shard), [info.shard])
    status.findings += _lost_shard_findings(shards, mirrored or {})
    status.note = _note(len(working), status.shards)


async def _shards_once_claimed(session: Session, *, has_coordinators: bool) -> Shards:
    """Reads the shards, first waiting up to one lease period for unclaimed ones to get an owner.

    It waits only for a shard that is new or was just handed over, and only if coordinators run.
    """
    for _ in range(round(LEASE_S / _CLAIM_POLL_S)):
        shards = await session.metadata.shards()
        if not (has_coordinators and any(map(_awaits_claim, shards.shards))):
            break
        await asyncio.sleep(_CLAIM_POLL_S)
    return shards


def _awaits_claim(info: ShardInfo) -> bool:
    is_new, is_handed_over = not info.term, bool(info.address)
    return not info.owner and (is_new or is_handed_over)


def _coordinator(
    address: str, state: State, error: str | None, shards: Sequence[ShardState]
) -> CoordinatorState:
    owned = [row for row in shards if row.owner == address]
    return CoordinatorState(
        address=address,
        role="owner" if owned else "standby",
        state=state,
        error=error,
        shards=[row.shard for row in owned],
        load=round(sum(row.load for row in owned), 3),
    )


def _note(coordinators: int, shards: Sequence[ShardState]) -> str:
    """Explains why some coordinators take no load, if there are more of them than shards.

    `coordinators` is the number of working coordinators. A cluster creates further shards only once
    it has `SHARDING_COORDINATORS` coordinators, or a shard is busy.
    """
    if not shards or coordinators <= len(shards):
        return ""
    if coordinators < SHARDING_COORDINATORS and all(row.load < BUSY_LOAD for row in shards):
        return (
            "The standby takes no load. New partitions get further shards once a third "
            "coordinator runs, or this shard is busy."
        )
    return (
        "Existing partitions keep their shard, so a standby takes none of their load."
        " New topics and added partitions get a shard for each coordinator."
    )


def _load_findings(
    row: CoordinatorState, working: Sequence[CoordinatorState], shards: Sequence[ShardState]
) -> Iterator[Finding]:
    """Yields a finding if the coordinator `row` is busy, with the remedy that fits the cause.

    `working` has the coordinators that serve and have no impediment.
    """
    if row.load < BUSY_LOAD:
        return
    name = f"coordinator at {row.address}"
    busiest = max((shard for shard in shards if shard.owner == row.address), key=attrgetter("load"))
    if busiest.load >= BUSY_LOAD:
        remedy = _busy_shard_remedy(busiest, working)
    elif any(len(row.shards) - len(other.shards) > 1 for other in working):
        # Another coordinator has at least two shards fewer.
        remedy = "the coordinators are evening out their shards; check again in a minute"
    else:
        remedy = f"add a coordinator, and more while this lasts; up to {len(shards)} can share the existing shards"
    yield FindingCode.COORDINATOR_BUSY.found(
        name, f"the {name} uses {row.load * 100:.0f} % of its core", remedy
    )


def _busy_shard_remedy(busy: ShardState, working: Sequence[CoordinatorState]) -> str:
    """Says what helps a shard that would be busy on any coordinator."""
    steps = ["add a coordinator"] if all(other.load >= BUSY_LOAD for other in working) else []
    steps.append("add partitions to the shard's busiest topics; they get other shards")
    return (
        f"shard {busy.shard} cannot be split, so another coordinator alone does not help."
        f" Raise the producers' batch.size and linger.ms, or {', then '.join(steps)}"
    )


def _lost_shard_findings(shards: Shards, mirrored: dict[int, int]) -> Iterator[Finding]:
    """Yields a finding for each shard that the mirror has and the database lacks.

    `mirrored` has each shard's last mirrored round. A shard whose rounds are of an earlier
    generation does not count, because a rebuild may have left it out.
    """
    heads = {info.shard: info.head.sequence for info in shards.shards}
    for shard in sorted(mirrored.keys() - heads.keys()):
        # A round's sequence number contains its generation.
        if heads and generation_of(mirrored[shard]) >= generation_of(max(heads.values())):
            cause = f"journal: the database lacks shard {shard}, but the bucket has its round {mirrored[shard]}"
            yield FindingCode.DATABASE_OUTDATED.found(
                f"shard {shard}", cause, f"the database is out of date, {_REBUILD}"
            )


def _coordinator_findings(row: CoordinatorState, impediment: str) -> Iterator[Finding]:
    """Yields a finding if a coordinator is down, or runs but has an impediment."""
    name = f"coordinator at {row.address}"
    if row.state is not State.SERVING and row.role == "owner":
        remedy = "its partitions take no records until it is back or a standby takes over. Start it, or check its log"
        yield FindingCode.COORDINATOR_DOWN.found(name, f"the {name} is {row.state}", remedy)
    elif row.state is not State.SERVING:
        yield FindingCode.COORDINATOR_IMPAIRED.found(
            name, f"the standby {name} is {row.state}", "start it, or check its log"
        )
    elif impediment:
        remedy = (
            "it leaves the lease to any other. If storage and its store are up, check "
            "`AQUIFER_COORDINATOR_STORAGE__ENDPOINTS` and the coordinator's log"
        )
        yield FindingCode.COORDINATOR_IMPAIRED.found(
            name, f"the {row.role} {name} is impaired: {impediment}", remedy
        )


def _shard_findings(shards: Shards, info: ShardInfo, row: ShardState) -> Iterator[Finding]:
    """Yields findings if a shard has no owner, is not served, is behind its mirror, or has a late checkpoint."""
    name = f"shard {info.shard}"
    if not row.owner:
        stopped = "its partitions" if len(shards.shards) > 1 else "coordinated topics"
        cause = f"journal: no coordinator owns {name}, so {stopped} accept no records"
        yield FindingCode.COORDINATOR_DOWN.found(
            f"{name} without coordinator", cause, "start one, or see its log"
        )
    if info.problem:
        yield FindingCode.SHARD_NOT_SERVED.found(
            name, f"coordinator at {info.address}: {info.problem}", ""
        )
    # WAL epochs are numbered by their start time in milliseconds. The floor moves in steps of an
    # epoch, which can be long, so a lag of up to the floor's distance from the epoch is normal.
    max_floor_lag_ms = max(_STALLED_MS, shards.wal_epoch - shards.wal_floor)
    if (row.mirrored_sequence or 0) > row.head_sequence:
        cause = f"journal: {name} ends at round {row.head_sequence}, but the bucket has round {row.mirrored_sequence}"
        yield FindingCode.DATABASE_OUTDATED.found(
            name, cause, f"the database is out of date, {_REBUILD}"
        )
    elif row.owner and (row.floor_lag_ms or 0) > max_floor_lag_ms:
        cause = f"the checkpoint of {name} is {as_duration(row.floor_lag_ms)} behind, so its WAL files accumulate"
        yield FindingCode.CHECKPOINT_BEHIND.found(name, cause, "see its coordinator's log")


def _shard(
    shards: Shards, info: ShardInfo, mirrored: dict[int, int] | None, partitions: int
) -> ShardState:
    """Builds a shard's state. `mirrored` has each shard's last mirrored round, or is None if unknown."""
    return ShardState(
        shard=info.shard,
        # A rebuild holds the lease without an address.
        owner=info.address if info.owner and info.address else None,
        problem=info.problem or None,
        term=info.term,
        head_sequence=info.head.sequence,
        mirrored_sequence=None if mirrored is None else mirrored.get(info.shard, 0),
        checkpoint_sequence=info.checkpoint_sequence,
        # How far the floor at the shard's checkpoint is behind the cluster's. Floors are times.
        floor_lag_ms=max(0, shards.wal_floor - info.floor) if info.floor >= 0 else None,
        partitions=partitions,
        load=round(info.load, 3),
        batches_per_s=round(info.batches_per_s, 1),
    )


async def _mirrored_sequences(session: Session, cluster_id: str) -> dict[int, int]:
    """The last mirrored round of each shard."""
    last: dict[int, int] = {}
    async with session.storage.list_mirror_objects.open(cluster_id=cluster_id) as pages:
        async for page in pages:
            for name in page.names:
                last[name.shard] = max(last.get(name.shard, 0), name.last_sequence)
    return last
