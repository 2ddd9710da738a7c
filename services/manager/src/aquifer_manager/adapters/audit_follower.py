"""Surveys the whole cluster for the audit, but reads and compares only the topics that have changed.

A *survey* compares three sources for each partition:

- `known`: the log's bounds as the audit last recorded them;
- `led`: the offsets that the partition's leader reports;
- `stored`: the offsets that the metadata service has in segments and in the journal.
"""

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
_PARTITIONS_PER_STEP: Final = 2_000


class _Copy:
    """A cache of what earlier surveys have read.

    Each step leaves it consistent, so a survey may fail at any point.

    Attributes:
        cursor: The place in the database's list of changed topics.
        version: The version of the cached cluster metadata. 0 asks for a snapshot.
        stale_known: The ids of the topics whose known bounds must be read again.
        stale_stored: The ids of the topics whose stored offsets must be read again.
        due: The ids of the topics that must be compared again.
    """

    def __init__(self) -> None:
        self.cursor = ""
        self.version = 0
        self.topics: dict[str, Topic] = {}
        self.brokers: dict[int, Broker] = {}
        self.defaults: list[ClusterDefault] = []
        # `known` and `stored` are keyed by topic id, then by partition. Known bounds come with the
        # version of their record.
        self.known: dict[str, dict[Key, tuple[int, KnownBounds]]] = {}
        self.stored: dict[str, dict[Key, StoredOffsets]] = {}
        self.led: Mapping[Key, LedOffsets] = {}
        self.stale_known: set[str] = set()
        self.stale_stored: set[str] = set()
        self.due: set[str] = set()

    def apply(self, change: WatchClusterMetadataResponse) -> None:
        """Applies a snapshot or delta of the cluster metadata, and marks the changed topics as due."""
        if not change.WhichOneof("change"):
            return
        content = change.snapshot if change.HasField("snapshot") else change.delta
        previous_topics = self.topics
        if change.HasField("snapshot"):
            self.topics, self.brokers = {}, {}
        for topic_id in change.delta.deleted_topic_ids:  # For a snapshot, `delta` is empty.
            self.topics.pop(topic_id, None)
        for broker_id in change.delta.removed_broker_ids:
            self.brokers.pop(broker_id, None)
        for topic in map(self._completed, content.topics):
            if previous_topics.get(topic.topic_id) != topic:
                self.due.add(topic.topic_id)
            # The topic is copied, because a reference to it would keep the whole message in memory.
            self.topics[topic.topic_id] = Topic.FromString(topic.SerializeToString())
        for broker in content.brokers:
            self.brokers[broker.broker_id] = Broker.FromString(broker.SerializeToString())
        self.defaults = list(map(default_from_pb, content.defaults))
        self.version = change.version
        cached_ids = self.known.keys() | self.stored.keys()
        for deleted_id in cached_ids - self.topics.keys():
            self.known.pop(deleted_id, None)
            self.stored.pop(deleted_id, None)

    def _completed(self, sent: Topic) -> Topic:
        """Returns the whole topic. A partial one, with only the changed partitions, is merged with the cache."""
        if not sent.is_partial:
            return sent
        if (cached := self.topics.get(sent.topic_id)) is None:
            self.version = 0  # Version 0 makes the next survey ask for a snapshot.
            raise UnavailableError(
                "a change names an unknown topic; the next audit reads a snapshot"
            )
        partitions = {info.partition: info for info in (*cached.partitions, *sent.partitions)}
        return Topic(
            topic_id=cached.topic_id,
            name=cached.name,
            partitions=partitions.values(),
            configs=cached.configs,
            gaps=cached.gaps,
        )


class AuditFollower:
    """Finds the same problems as a full `Surveyor.survey`, but caches what it has read in a `_Copy`.

    It discards the cache every hour, and whenever the database cannot say what has changed.
    """

    def __init__(self, surveyor: Surveyor, metadata: Channel, clock: Clock) -> None:
        self._surveyor = surveyor
        self._metadata = MetadataServiceClient(metadata)
        self._clock = clock
        self._copy = _Copy()
        self._cache_expires_s = 0.0
        self._turn = asyncio.Lock()  # Surveys run one at a time.

    async def survey(self) -> Survey:
        """Surveys all topics, and returns evidence only for the partitions that fail the audit.

        If the cache is discarded during the survey, it falls back to a full survey, which returns
        all evidence.

        Raises:
            AquiferError: The metadata service is unavailable.
        """
        async with self._turn:
            if self._clock.monotonic_s() >= self._cache_expires_s:
                self._copy = _Copy()
                self._cache_expires_s = self._clock.monotonic_s() + _SWEEP_INTERVAL_S
            return await self._survey_changes() or await self._surveyor.survey("")

    async def _survey_changes(self) -> Survey | None:
        """Refreshes the outdated parts of the cache, and compares the topics that have changed.

        The sources are read in the same order as in a full survey: known bounds, cluster metadata,
        leaders, stored offsets. Returns None if the cache was discarded meanwhile, as when the
        database was replaced.
        """
        version = await self._note_changes()
        cache, surveyor = self._copy, self._surveyor
        await self._follow_cluster(version)
        with_current_bounds = cache.known.keys() - cache.stale_known
        for topic_ids in _pages(cache.topics.keys() - with_current_bounds):
            known = await surveyor.bounds.known("", topic_ids)
            cache.known |= _by_topic(topic_ids, known)
            cache.due.update(topic_ids)
        cache.stale_known.clear()
        # The cluster metadata is refreshed again, because the bounds must not be newer than the
        # leader epochs that they are compared with.
        await self._follow_cluster(await self._note_changes())
        if cache is not self._copy:  # `_note_changes` has discarded the cache.
            return None
        led, leader_findings = await surveyor.ask_leaders("", cache.version, cache.brokers.values())
        async for topic_id in _differences(cache.led, led):
            cache.due.add(topic_id)
        cache.led = led
        # The stored offsets must not be older than the leaders' reports, so look for changes again.
        await self._note_changes()
        if cache is not self._copy:
            return None
        with_current_offsets = cache.stored.keys() - cache.stale_stored
        for topic_ids in _pages(cache.topics.keys() - with_current_offsets):
            cache.stored |= _by_topic(topic_ids, await surveyor.stored("", topic_ids))
            cache.due.update(topic_ids)
        cache.stale_stored.clear()
        findings = [
            *withheld_findings(cache.brokers.values(), cache.topics.values()),
            *default_findings(cache.defaults, list(cache.topics.values())),
            *leader_findings,
        ]
        return await self._compare(findings)

    async def _compare(self, findings: list[Finding]) -> Survey:
        """Compares the topics in `cache.due`, and returns a survey with `findings` and any new ones.

        A topic stays due if a partition fails the audit or has a recorded loss, so that the next
        survey reports the problem again.
        """
        cache = self._copy
        failing: dict[TopicIdPartition, OffsetEvidence] = {}
        # If segments are recorded in the metadata topic, their changes leave no trace in the
        # database, so every topic is due.
        due = cache.topics.keys() if self._surveyor.uses_metadata_topic else cache.due
        still_due: set[str] = set()
        for topic_ids in _pages(due & cache.known.keys()):
            cluster = ClusterSnapshot(
                brokers=cache.brokers.values(), topics=[cache.topics[key] for key in topic_ids]
            )
            known, stored = _of_topics(topic_ids, cache.known), _of_topics(topic_ids, cache.stored)
            survey = await self._surveyor.compare("", cluster, known, cache.led, stored)
            failing_in_page = await asyncio.to_thread(_failing, survey.evidence)
            failing |= failing_in_page
            findings += survey.findings
            still_due |= {str(partition.topic_id) for partition in failing_in_page}
            for (topic_id, _), (_, bounds) in known.items():
                if bounds.losses:
                    still_due.add(topic_id)
        cache.due = still_due
        partition_count = sum(len(topic.partitions) for topic in cache.topics.values())
        return Survey(failing, findings, partition_count)

    async def _note_changes(self) -> int:
        """Marks the topics that have changed in the database as stale, and returns the cluster version.

        If the database cannot list all changes, the cache is replaced by an empty one.
        """
        changes = await self._metadata.list_changed_topics(cursor=self._copy.cursor)
        if not changes.is_complete:
            self._copy = _Copy()
        self._copy.cursor = changes.cursor
        self._copy.stale_known.update(changes.topic_ids)
        self._copy.stale_stored.update(changes.topic_ids)
        return changes.cluster_version

    async def _follow_cluster(self, version: int) -> None:
        """Applies changes of the cluster metadata to the cache until it has reached `version`."""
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
            topic_id, _ = key
            yield topic_id
        if not count % _PARTITIONS_PER_STEP:
            await asyncio.sleep(0)


def _failing(
    evidence: Mapping[TopicIdPartition, OffsetEvidence],
) -> dict[TopicIdPartition, OffsetEvidence]:
    return {where: offsets for where, offsets in evidence.items() if any(audit_offsets(offsets))}
