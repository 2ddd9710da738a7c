"""Restores a lost or outdated database from the object store.

`plan` decides what to restore, `preview` works out the result, and `apply` writes it. A rebuild that was interrupted at any point
is completed by planning and applying it again.
"""

from collections.abc import Container, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass

from aquifer.common.v1.segment_pb2 import StoredSegment
from aquifer_core.cluster_metadata.metadata_topic import TopicState, state_of
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.health.findings import Finding
from aquifer_rpc.request_context import despite_outdated_database

from aquifer_admin.health.audit import audit_database
from aquifer_admin.metadata_topic.state import read_topic_in_use, set_state
from aquifer_admin.output.errors import UsageError
from aquifer_admin.output.progress import Progress, unobserved
from aquifer_admin.recovery.clients import Clients
from aquifer_admin.recovery.cluster_restore import ClusterRestore, plan_own_restore
from aquifer_admin.recovery.database import complete_segment_rebuild
from aquifer_admin.recovery.journal.rebuild import RebuiltJournal, rebuild_journal
from aquifer_admin.recovery.journal.tiered import Segment
from aquifer_admin.recovery.ownership import Ownership
from aquifer_admin.recovery.rebuild_plan import Action, PlannedSegments, by_partition
from aquifer_admin.recovery.rebuilding import Holdings, plan_segments, read_holdings, write_segments


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What to restore. Segments are compared with the database only when they are added, since the steps before may change it.

    Attributes:
        topic: Only topics with this name.
        offline: No broker node is running on this database.
        segments: The stored ones that are not known to be another cluster's.
        ownership: By topic id; empty if no cluster was chosen.
        restore: None if only segments are restored.
        metadata_topic: The one that PostgreSQL replaces.
    """

    topic: str | None
    offline: bool
    holdings: Holdings
    segments: Sequence[StoredSegment]
    ownership: Mapping[str, Ownership]
    restore: ClusterRestore | None
    metadata_topic: TopicInfo | None

    @property
    def other_topics(self) -> list[tuple[str, str, Ownership]]:
        """Name, id and ownership of the stored topics that may be another cluster's."""
        return [
            (name, topic_id, self.ownership[topic_id])
            for name, topic_id in sorted({key[:2] for key in by_partition(self.holdings.segments)})
            if self.ownership.get(topic_id, Ownership.OWN) is not Ownership.OWN
        ]


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """What a rebuild did, or would do. `refused` has the reasons by segment id."""

    plan: Plan
    segments: PlannedSegments
    refused: Mapping[str, str]
    restore: ClusterRestore | None
    journal: RebuiltJournal | None
    findings: Sequence[Finding]

    @property
    def is_complete(self) -> bool:
        """Whether nothing was corrupt, refused or lost."""
        return not (
            self.refused
            or self.plan.holdings.damage
            or (self.journal and self.journal.damage)
            or (self.restore and self.restore.corrupt)
            or any(each.is_error for each in self.findings)
        )


async def plan(
    clients: Clients,
    *,
    topic: str | None = None,
    segments_only: bool = False,
    cluster_id: str | None = None,
    brokers: Sequence[int] = (),
    progress: Progress = unobserved,
) -> Plan:
    """Reads the store and chooses the cluster. Writes nothing. The arguments are the options of `aquifer metadata rebuild`.

    Raises:
        UsageError: They contradict each other.
        InvalidRequestError: The cluster is ambiguous or unknown, or the database has another one.
    """
    segments_only = segments_only or topic is not None
    if segments_only and (cluster_id or brokers):
        raise UsageError(
            "--cluster-id and --broker cannot be combined with --topic or --segments-only"
        )
    metadata, storage = clients.metadata, clients.storage
    state = await metadata.recovery_state()
    offline = state is not None and not state.live_brokers
    with despite_outdated_database():
        replaced = await read_topic_in_use(metadata) if offline and not segments_only else None
        holdings = await read_holdings(storage, topic, progress)
        chosen = restore = None
        if state is not None and not segments_only:
            chosen = await plan_own_restore(
                metadata,
                storage,
                holdings,
                current_id="" if offline else state.cluster_id,
                wanted_id=cluster_id,
                brokers=brokers,
            )
            # Brokers that run on a current database need only the segments.
            if chosen and (
                offline or brokers or state.outdated or chosen.result.source == "manifest"
            ):
                restore = chosen
    return Plan(
        topic=topic,
        offline=offline,
        holdings=holdings,
        segments=chosen.without_foreign(holdings.segments) if chosen else holdings.segments,
        ownership=chosen.ownership if chosen else {},
        restore=restore,
        metadata_topic=replaced,
    )


async def preview(clients: Clients, planned: Plan, progress: Progress = unobserved) -> Outcome:
    """Works out what `apply` would restore. Writes nothing."""
    run = _Run(clients, planned, progress)
    with despite_outdated_database():
        await run.compare_segments(replaces_topic=planned.metadata_topic is not None)
        await run.rebuild_journal()
    return run.outcome()


async def apply(clients: Clients, planned: Plan, progress: Progress = unobserved) -> Outcome:
    """Runs the steps in order. One that the plan does not need does nothing.

    Raises:
        PreconditionError: The cluster is running, or segments alone do not bring its database up to date.
    """
    run = _Run(clients, planned, progress)
    with despite_outdated_database():
        await run.require_stopped()
        await run.retire_metadata_topic()
        await run.compare_segments(replaces_topic=False)
        # Segments first: a broker that starts with some of them missing would raise its log start offset.
        await run.add_segments()
        await run.restore_cluster()
        await run.retry_refused_segments()
        await run.complete_segments()
        await run.rebuild_journal()
        await run.audit()
    return run.outcome()


class _Run:
    """The steps, and what each leaves for the later ones."""

    def __init__(self, clients: Clients, planned: Plan, progress: Progress) -> None:
        self._clients = clients
        self._metadata, self._storage = clients.metadata, clients.storage
        self._plan = planned
        self._progress = progress
        # A restore that has run permits writes to the journal, so the plan's own stays a dry run.
        self._restore = deepcopy(planned.restore)
        self._segments: PlannedSegments = {}
        self._refused: Mapping[str, str] = {}
        self._journal: RebuiltJournal | None = None
        self._findings: Sequence[Finding] = ()

    async def require_stopped(self) -> None:
        """Fails if the cluster runs on another database."""
        if self._restore is not None:
            await self._restore.require_stopped(self._metadata, self._storage)

    async def retire_metadata_topic(self) -> None:
        """PostgreSQL accepts no segments while the topic is in use."""
        if (topic := self._plan.metadata_topic) is not None:
            await set_state(self._metadata, topic, state_of(topic), TopicState.RETIRED)

    async def compare_segments(self, *, replaces_topic: bool) -> None:
        """Finds the stored segments that the database lacks."""
        self._segments = await plan_segments(
            self._metadata,
            self._plan.segments,
            offline=self._plan.offline,
            replaces_topic=replaces_topic,
        )

    async def add_segments(self) -> None:
        """A refused segment does not stop the others."""
        self._refused = await write_segments(self._metadata, self._segments, self._progress)

    async def restore_cluster(self) -> None:
        """Restores topics, settings and group offsets, and makes this database the cluster's owner."""
        if self._restore is not None:
            await self._restore.take_over(self._metadata, self._storage)

    async def retry_refused_segments(self) -> None:
        """The restore may have cancelled the partition deletion that rejected them."""
        if self._restore is not None and self._refused:
            again = await plan_segments(
                self._metadata, self._plan.segments, offline=self._plan.offline
            )
            self._refused = await write_segments(self._metadata, again, self._progress)

    async def complete_segments(self) -> None:
        """Lets Apache Kafka use the database again, once it has the segments of all topics."""
        if self._plan.topic is None and not self._is_restored:
            await complete_segment_rebuild(self._metadata)

    async def rebuild_journal(self) -> None:
        """A dry run unless the cluster has been restored. Brokers and coordinators wait for its last write."""
        if (restore := self._restore) is None or not restore.options.restores_journal:
            return

        async def list_again(topic: str) -> list[Segment]:
            stored = (await read_holdings(self._storage, topic, self._progress)).segments
            again = await plan_segments(
                self._metadata, restore.without_foreign(stored), offline=True, replaces_topic=True
            )
            if not self._is_restored:
                return _recorded(again, ())
            return _recorded(again, await write_segments(self._metadata, again, self._progress))

        self._journal = await rebuild_journal(
            self._clients,
            restore,
            _recorded(self._segments, self._refused),
            list_again,
            self._progress,
        )

    async def audit(self) -> None:
        """Finds the offsets that are still missing."""
        self._findings = await audit_database(self._metadata, self._plan.topic or "")

    def outcome(self) -> Outcome:
        return Outcome(
            plan=self._plan,
            segments=self._segments,
            refused=self._refused,
            restore=self._restore,
            journal=self._journal,
            findings=self._findings,
        )

    @property
    def _is_restored(self) -> bool:
        return bool(self._restore and self._restore.result.version)


def _recorded(planned: PlannedSegments, refused: Container[str]) -> list[Segment]:
    return [
        each.metadata
        for segments in planned.values()
        for each in segments
        if each.action not in (Action.SUPERSEDED, Action.RETIRE)
        and each.metadata.segment_id.id not in refused
    ]
