"""Gives a read replica the source's topics, and reports how far behind they are."""

import re
from collections.abc import Iterator, Sequence
from typing import Final

import structlog
from aquifer.metadata.v1 import read_replica_service_pb2 as pb
from aquifer_core.cluster_metadata.read_replica import SourceTopic, SourceTopics
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.config.protection import is_news, protection_of
from aquifer_core.errors import AquiferError
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.read_replica.clients import LogEnds, ReadReplicaClient, SourceClient
from aquifer_broker.read_replica.partitions import POLL_S

logger = structlog.get_logger(__name__)

_REPORT_S: Final = 10.0
_REPORTED_TOPICS: Final = 1000
_PARTITIONS_PER_CALL: Final = 10_000
_VIEW_WAIT_S: Final = 10.0


class SourceTopicsFollower:
    """Creates, grows, protects and removes topics to match the source's. The owner enters both loops.

    Only the broker that registered last is *in charge* and acts, so that a rolling change of the
    topic pattern takes effect once. `own` is the read replica's own metadata service.

    `_is_kafka` tells whether the source is Apache Kafka, and is None until its topics have been
    listed. `_failure` is the error of the last attempt to match the topics.
    """

    def __init__(
        self,
        *,
        cluster_id: str,
        pattern: str,
        view: ClusterView,
        source: SourceClient,
        own: ReadReplicaClient,
    ) -> None:
        self._cluster_id = cluster_id
        self._pattern = re.compile(pattern)
        self._view = view
        self._source = source
        self._own = own
        self._is_kafka: bool | None = None
        self._failure: AquiferError | None = None
        self._report = pb.ReadReplicaReport(pattern=pattern)
        self.loop = SupervisedLoop(
            "source topics", self.follow, interval_s=POLL_S, backoff_max_s=2 * POLL_S
        )
        self.reports = SupervisedLoop(
            "replica lag", self._report_lag, interval_s=_REPORT_S, backoff_max_s=2 * POLL_S
        )

    @property
    def _is_in_charge(self) -> bool:
        epochs = (broker.broker_epoch for broker in self._view.live_brokers())
        return self._view.broker_epoch == max(epochs, default=None)

    async def follow(self) -> None:
        """Matches the topics to the source's once, if this broker is in charge.

        While the source cannot list its topics, none is removed. A new lag report is triggered when
        topics have changed, or when this call starts or stops failing.
        """
        if not self._is_in_charge:
            self._is_kafka = self._failure = None
            return
        # `_is_kafka` is set once the source has listed its topics.
        was_succeeding = self._is_kafka is not None and self._failure is None
        try:
            is_changed = await self._apply_topics()
        except AquiferError as error:
            self._failure = error
            if was_succeeding:
                self.reports.wake()
            raise
        self._failure = None
        if is_changed or not was_succeeding:
            self.reports.wake()

    async def _apply_topics(self) -> bool:
        """Removes, adds and updates topics to match the source's, and returns whether any changed.

        After a change, it waits up to `_VIEW_WAIT_S` for this broker's cluster view to show it.
        """
        view = self._view
        listed = await self._source.topics(self._cluster_id)
        self._is_kafka = listed.is_apache_kafka
        wanted = {
            topic.topic_id: topic for topic in listed.topics if self._pattern.fullmatch(topic.name)
        }
        absent = [topic for topic in view.topics.values() if topic.topic_id not in wanted]
        # After a rebuild of its database, the source may omit topics that still exist.
        unreported = await self._unreported(absent, listed)
        removed = [topic.topic_id for topic in absent if topic.topic_id not in unreported]
        # A topic has changed if it has more partitions, or its protection at the source is new.
        new_or_changed = [
            topic
            for topic in wanted.values()
            if (known := view.topic_by_id(topic.topic_id)) is None
            or len(known.partitions) < topic.partitions
            or is_news(protection_of(known.configs), topic.is_protected)
        ]
        if not (removed or new_or_changed):
            return False
        version = await self._own.alter(view.broker_epoch, removed=removed)
        for batch in _in_batches(new_or_changed):
            version = await self._own.alter(view.broker_epoch, topics=batch)
        logger.info(
            "source_topics_followed", removed=len(removed), added_or_grown=len(new_or_changed)
        )
        await view.wait_until(lambda: view.version >= version, _VIEW_WAIT_S)
        return True

    async def _unreported(
        self, absent: Sequence[TopicInfo], listed: SourceTopics
    ) -> set[KafkaUuid]:
        """Returns the ids of the topics that must be kept although the source does not list them.

        An Apache Kafka source knows its topics from its brokers' reports. After a rebuild of its
        database, it omits each topic until a leader reports that topic again. Such a topic has
        tiered records, but none of its ranges `is_known`. A deleted topic does have known ranges,
        because the database keeps the last report.
        """
        if not (absent and listed.is_apache_kafka):
            return set()
        listed_names = {topic.name for topic in listed.topics}
        tips = [
            topic.id_of(info.partition)
            for topic in absent
            if topic.name not in listed_names and self._pattern.fullmatch(topic.name)
            for info in topic.partitions
        ]
        ranges = list(zip(tips, await self._source.ranges(tips), strict=True))
        with_records = {
            tip.topic_id for tip, tiered in ranges if tiered.start_offset < tiered.end_offset
        }
        reported = {tip.topic_id for tip, tiered in ranges if tiered.is_known}
        return with_records - reported

    async def _report_lag(self) -> None:
        """Measures the lag behind the source, and reports it to the replica's metadata service.

        If the source fails, the previous figures are reported with the error, which is then raised.
        Nothing is reported before the first attempt to match the topics.
        """
        has_attempted = self._is_kafka is not None or self._failure is not None
        if not self._is_in_charge or not has_attempted:
            return
        failure = self._failure
        if failure is None:
            try:
                self._report = await self._lags()
            except AquiferError as error:
                failure = error
        self._report.error = "" if failure is None else failure.message
        await self._own.report(self._report)
        if failure is not None:
            raise failure

    async def _lags(self) -> pb.ReadReplicaReport:
        """Returns how far the tiered records trail the source's log ends, in total and by topic.

        Only the topics that lag most are listed. `tiered_until_ms` is the time up to which all
        records are tiered. Each partition that may be behind has a newest tiered timestamp, and
        `tiered_until_ms` is the oldest of those, or -1 if there is none.
        """
        # Ask the managers even if the source is Apache Kafka. Every read needs a manager, so this
        # report should fail if none responds.
        ends: LogEnds = await self._source.node_log_ends()
        if self._is_kafka:
            ends = await self._source.kafka_log_ends(self._cluster_id)
        tips = [topic.id_of(info.partition) for topic, info in self._view.partitions()]
        total = pb.ReplicaLag(tiered_until_ms=-1)
        topics = {name: pb.ReplicaLag(topic=name, tiered_until_ms=-1) for name in self._view.topics}
        for tip, tiered in zip(tips, await self._source.ranges(tips), strict=True):
            log_end = ends.get((str(tip.topic_id), tip.partition))
            may_be_behind = log_end is None or log_end > tiered.end_offset
            for lag in (total, topics[tip.topic]):
                lag.partitions += 1
                if log_end is None:
                    lag.unknown_partitions += 1
                lag.offsets_behind += max(0, (log_end or 0) - tiered.end_offset)
                if may_be_behind and tiered.max_timestamp_ms >= 0:
                    is_first = lag.tiered_until_ms < 0
                    if is_first or tiered.max_timestamp_ms < lag.tiered_until_ms:
                        lag.tiered_until_ms = tiered.max_timestamp_ms
        by_lag = sorted(topics.values(), key=lambda lag: (-lag.offsets_behind, lag.topic))
        return pb.ReadReplicaReport(
            total=total, topics=by_lag[:_REPORTED_TOPICS], pattern=self._pattern.pattern
        )


def _in_batches(topics: Sequence[SourceTopic]) -> Iterator[list[SourceTopic]]:
    """Splits topics into batches of about `_PARTITIONS_PER_CALL` partitions.

    Each batch is one database transaction. It must be short, because the brokers' leases wait for
    it to end.
    """
    batch: list[SourceTopic] = []
    partition_count = 0
    for topic in topics:
        if batch and partition_count + topic.partitions > _PARTITIONS_PER_CALL:
            yield batch
            batch, partition_count = [], 0
        batch.append(topic)
        partition_count += topic.partitions
    if batch:
        yield batch
