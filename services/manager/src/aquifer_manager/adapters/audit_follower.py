"""Surveys the whole cluster for the audit, but reads and compares only the topics that have changed."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Collection, Iterable, Mapping
from contextlib import aclosing
from typing import Final

from aquifer.broker.v1.broker_log_service_pb2 import LedOffsets
from aquifer.metadata.v1.audit_service_pb2 import StoredOffsets
from aquifer.metadata.v1.cluster_metadata_service_pb2 import (
    Broker,
    ClusterSnapshot,
    Topic,
    WatchClusterMetadataResponse,
)
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_core.cluster_metadata.defaults import ClusterDefault
from aquifer_core.config.withholding import withheld_findings
from aquifer_core.errors import UnavailableError
from aquifer_core.health.audit import OffsetEvidence, audit_offsets
from aquifer_core.health.bounds import KnownBounds
from aquifer_core.health.findings import Finding
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_rpc.audit_evidence import default_findings
from aquifer_rpc.channel import Channel
from aquifer_rpc.convert.cluster import default_from_pb

from aquifer_manager.adapters.audit_survey import Surveyor
from aquifer_manager.adapters.bounds_audit import Key
from aquifer_manager.domain.audit import Survey

_SWEEP_INTERVAL_S: Final = 3600.0
_TOPICS_PER_REQUEST: Final = 1_000
_WATCH_DEADLINE_S: Final = 60.0


class _Copy:
    """What earlier surveys have read. Each step leaves it consistent, so a survey may fail at any point.

    Attributes:
        stale_known: Ids of the topics whose known bounds must be read again.
        stale_stored: The same for their stored offsets.
        due: Ids of the topics that must be compared again.
    """

    def __init__(self) -> None:
        self.cursor = ""
        self.version = 0
        self.topics: dict[str, Topic] = {}
        self.brokers: dict[int, Broker] = {}
        self.defaults: list[ClusterDefault] = []
        self.known: dict[str, dict[Key, tuple[int, KnownBounds]]] = {}
        self.stored: dict[str, dict[Key, StoredOffsets]] = {}
        self.led: Mapping[Key, LedOffsets] = {}
        self.stale_known: set[str] = set()
        self.stale_stored: set[str] = set()
        self.due: set[str] = set()

    def apply(self, change: WatchClusterMetadataResponse) -> None:
        """Applies a message of the cluster watch."""
        if not change.WhichOneof("change"):
            return
        content = change.snapshot if change.HasField("snapshot") else change.delta
        before = self.topics
        if change.HasField("snapshot"):
            self.topics, self.brokers = {}, {}
        for topic_id in change.delta.deleted_topic_ids:
            self.topics.pop(topic_id, None)
        for broker_id in change.delta.removed_broker_ids:
            self.brokers.pop(broker_id, None)
        for topic in map(self._completed, content.topics):
            if before.get(topic.topic_id) != topic:
                self.due.add(topic.topic_id)
            # A part of a message would keep all of it in memory.
            self.topics[topic.topic_id] = Topic.FromString(topic.SerializeToString())
        for broker in content.brokers:
            self.brokers[broker.broker_id] = Broker.FromString(broker.SerializeToString())
        self.defaults = list(map(default_from_pb, content.defaults))
        self.version = change.version
        for gone in (self.known.keys() | self.stored.keys()) - self.topics.keys():
            self.known.pop(gone, None)
            self.stored.pop(gone, None)

    def _completed(self, sent: Topic) -> Topic:
        """Returns the whole topic, if a delta has only the partitions that changed."""
        if not sent.is_partial:
            return sent
        if (known := self.topics.get(sent.topic_id)) is None:
            self.version = 0
            raise UnavailableError(
                "a change names an unknown topic; the next audit reads a snapshot"
            )
        partitions = {info.partition: info for info in (*known.partitions, *sent.partitions)}
        return Topic(
            topic_id=known.topic_id,
            name=known.name,
            partitions=partitions.values(),
            configs=known.configs,
            gaps=known.gaps,
        )


class AuditFollower:
    """Finds what `Surveyor.survey` finds.

    It starts afresh every hour, and whenever the database cannot say what has changed.
    """

    def __init__(self, surveyor: Surveyor, metadata: Channel, clock: Clock) -> None:
        self._surveyor = surveyor
        self._metadata = MetadataServiceClient(metadata)
        self._clock = clock
        self._copy = _Copy()
        self._sweep_due_s = 0.0
        self._turn = asyncio.Lock()

    async def survey(self) -> Survey:
        """Surveys all topics. The evidence is only that of the partitions which fail the audit.

        Raises:
            AquiferError: The metadata service is unavailable.
        """
        async with self._turn:
            if self._clock.monotonic_s() >= self._sweep_due_s:
                self._copy = _Copy()
                self._sweep_due_s = self._clock.monotonic_s() + _SWEEP_INTERVAL_S
            return await self._survey_changes() or await self._surveyor.survey("")

    async def _survey_changes(self) -> Survey | None:
        """Reads in the order that `Surveyor.survey` does. Returns None if the database was replaced meanwhile."""
        version = await self._note_changes()
        copy, surveyor = self._copy, self._surveyor
        await self._follow_cluster(version)
        for topic_ids in _pages(copy.topics.keys() - (copy.known.keys() - copy.stale_known)):
            known = await surveyor.bounds.known("", topic_ids)
            copy.known |= _by_topic(topic_ids, known)
            copy.due.update(topic_ids)
        copy.stale_known.clear()
        # The bounds must not be newer than the leader epochs that they are compared with.
        await self._follow_cluster(await self._note_changes())
        if copy is not self._copy:
            return None
        led, findings = await surveyor.ask_leaders("", copy.version, copy.brokers.values())
        async for topic_id in _differences(copy.led, led):
            copy.due.add(topic_id)
        copy.led = led
        await self._note_changes()
        if copy is not self._copy:
            return None
        for topic_ids in _pages(copy.topics.keys() - (copy.stored.keys() - copy.stale_stored)):
            copy.stored |= _by_topic(topic_ids, await surveyor.stored("", topic_ids))
            copy.due.update(topic_ids)
        copy.stale_stored.clear()
        findings[:0] = default_findings(copy.defaults, list(copy.topics.values()))
        findings[:0] = withheld_findings(copy.brokers.values(), copy.topics.values())
        return await self._compare(findings)

    async def _compare(self, findings: list[Finding]) -> Survey:
        """Compares the topics that are due. Those with a failure or a loss stay due."""
        copy, failing = self._copy, dict[TopicIdPartition, OffsetEvidence]()
        # Changes in the metadata topic leave no trace in the database.
        due = copy.topics.keys() if self._surveyor.uses_metadata_topic else copy.due
        still_due = set()
        for topic_ids in _pages(due & copy.known.keys()):
            cluster = ClusterSnapshot(
                brokers=copy.brokers.values(), topics=[copy.topics[key] for key in topic_ids]
            )
            known, stored = _of_topics(topic_ids, copy.known), _of_topics(topic_ids, copy.stored)
            survey = await self._surveyor.compare("", cluster, known, copy.led, stored)
            failed = await asyncio.to_thread(_failing, survey.evidence)
            failing |= failed
            findings += survey.findings
            still_due |= {str(where.topic_id) for where in failed}
            still_due |= {key[0] for key, (_, bounds) in known.items() if bounds.losses}
        copy.due = still_due
        partitions = sum(len(topic.partitions) for topic in copy.topics.values())
        return Survey(failing, findings, partitions)

    async def _note_changes(self) -> int:
        """Notes the topics that have changed in the database, and returns the version of the cluster metadata."""
        changes = await self._metadata.list_changed_topics(cursor=self._copy.cursor)
        if not changes.is_complete:
            self._copy = _Copy()
        self._copy.cursor = changes.cursor
        self._copy.stale_known.update(changes.topic_ids)
        self._copy.stale_stored.update(changes.topic_ids)
        return changes.cluster_version

    async def _follow_cluster(self, version: int) -> None:
        if self._copy.version >= version:
            return
        changes = self._metadata.cluster_changes(self._copy.version, deadline_s=_WATCH_DEADLINE_S)
        async with aclosing(changes):
            async for change in changes:
                self._copy.apply(change)
                if change.version >= version:
                    return


def _pages(topic_ids: Iterable[str]) -> list[list[str]]:
    ordered = sorted(topic_ids)
    return [
        ordered[start : start + _TOPICS_PER_REQUEST]
        for start in range(0, len(ordered), _TOPICS_PER_REQUEST)
    ]


def _by_topic[V](topic_ids: Collection[str], values: Mapping[Key, V]) -> dict[str, dict[Key, V]]:
    grouped = defaultdict[str, dict[Key, V]](dict, {topic_id: {} for topic_id in topic_ids})
    for (topic_id, partition), value in values.items():
        grouped[topic_id][topic_id, partition] = value
    return grouped


def _of_topics[V](topic_ids: Iterable[str], grouped: Mapping[str, Mapping[Key, V]]) -> dict[Key, V]:
    return {key: value for topic_id in topic_ids for key, value in grouped[topic_id].items()}


async def _differences(
    before: Mapping[Key, LedOffsets], after: Mapping[Key, LedOffsets]
) -> AsyncIterator[str]:
    """Yields the topic id of each partition whose leader's report has changed, appeared or vanished."""
    for count, key in enumerate(before.keys() | after.keys(), 1):
        if before.get(key) != after.get(key):
            yield key[0]
        if not count % 2_000:
            await asyncio.sleep(0)


def _failing(
    evidence: Mapping[TopicIdPartition, OffsetEvidence],
) -> dict[TopicIdPartition, OffsetEvidence]:
    return {where: offsets for where, offsets in evidence.items() if any(audit_offsets(offsets))}
