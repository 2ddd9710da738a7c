"""Gathers the audit's evidence from the leaders and the metadata service.

A *survey* compares three sources for each partition, by topic id and partition number:

- `known`: the log's bounds as the audit last recorded them;
- `led`: the offsets that the partition's leader reports;
- `stored`: the offsets that the metadata service has in segments and in the journal.

A parameter `name` selects one topic, or all topics if it is empty.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final

from aquifer.broker.v1.broker_log_service_pb2 import LedOffsets, ListLedOffsetsRequest
from aquifer.metadata.v1.audit_service_pb2 import ListStoredOffsetsRequest, StoredOffsets
from aquifer.metadata.v1.cluster_metadata_service_pb2 import Broker, ClusterSnapshot
from aquifer_client.services.broker_log import BrokerLogClient
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_core.cluster_metadata.read_replica import READ_REPLICA_FEATURE
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, is_true
from aquifer_core.errors import AquiferError
from aquifer_core.health.audit import OffsetEvidence
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.ports import RemoteLogMetadataManager
from aquifer_core.state import RemoteLogSegmentState
from aquifer_rpc.audit_evidence import default_findings, evidence_from_pb, gaps_by_partition
from aquifer_rpc.channel import Channel
from aquifer_rpc.convert.cluster import default_from_pb
from aquifer_rpc.convert.health import finding_from_pb

from aquifer_manager.adapters.bounds_audit import BoundsAudit, Known
from aquifer_manager.domain.audit import Survey

_BROKER_DEADLINE_S: Final = 8.0
_LISTING_DEADLINE_S: Final = 60.0
_PARTITIONS_PER_STEP: Final = 500

_Key = tuple[str, int]


class Surveyor:
    """Surveys every partition of the broker nodes for the audit, whichever manager its leader uses."""

    def __init__(
        self,
        channel: Channel,
        metadata: RemoteLogMetadataManager,
        connect_broker: Callable[[str], Channel],
        storage: Channel | None = None,
    ) -> None:
        """Creates a surveyor.

        Args:
            channel: The channel to the metadata service.
            metadata: Lists the segments if they are recorded in the metadata topic.
            connect_broker: Opens a channel to a broker's address.
            storage: The storage service, which tells whether this cluster is a recovery rehearsal.
        """
        self.bounds: Final = BoundsAudit(channel, storage)
        self._service = MetadataServiceClient(channel)
        self._metadata = metadata
        self._connect_broker = connect_broker

    @property
    def uses_metadata_topic(self) -> bool:
        """Whether the segments are in the metadata topic."""
        return self._metadata.uses_metadata_topic

    async def survey(self, name: str) -> Survey:
        """Gathers the evidence for one topic, or for all topics if the name is empty."""
        # The known bounds are read first, so that they are not newer than the leaders' reports.
        known = await self.bounds.known(name)
        cluster = await self._service.snapshot_message()
        topics = [topic for topic in cluster.snapshot.topics if name in ("", topic.name)]
        defaults = list(map(default_from_pb, cluster.snapshot.defaults))
        # Disputed config defaults concern the whole cluster, so a survey of one topic omits them.
        findings = [] if name else list(default_findings(defaults, topics))
        led, leader_findings = await self.ask_leaders(
            name, cluster.version, cluster.snapshot.brokers
        )
        stored = await self.stored(name) if topics else {}
        compared = await self.compare(name, cluster.snapshot, known, led, stored)
        return Survey(compared.evidence, [*findings, *leader_findings, *compared.findings])

    async def ask_leaders(
        self, name: str, cluster_version: int, brokers: Iterable[Broker]
    ) -> tuple[dict[_Key, LedOffsets], list[Finding]]:
        """Returns what the live brokers report of the partitions that they lead, and what they have found wrong."""
        led: dict[_Key, LedOffsets] = {}
        request = ListLedOffsetsRequest(topic=name, cluster_version=cluster_version)
        # A broker of a read replica has no logs, and refuses the call.
        brokers_with_logs = [
            broker
            for broker in brokers
            if broker.alive
            and broker.broker_log_address
            and READ_REPLICA_FEATURE not in broker.features
        ]
        answers = await asyncio.gather(
            *(self._ask(broker, request, led) for broker in brokers_with_logs)
        )
        return led, [finding for findings in answers for finding in findings]

    async def compare(
        self,
        name: str,
        cluster: ClusterSnapshot,
        known: Known,
        led: Mapping[_Key, LedOffsets],
        stored: Mapping[_Key, StoredOffsets],
    ) -> Survey:
        """Combines the sources into evidence for each partition, and records the bounds that have changed.

        A partition is audited if it is coordinated, or if it is tiered and its leader has reported.
        Any other gets empty evidence.
        """
        topics = [topic for topic in cluster.topics if name in ("", topic.name)]
        gaps, evidence = gaps_by_partition(cluster), {}
        for topic in topics:
            topic_id = KafkaUuid.parse(topic.topic_id)
            is_tiered = is_true(topic.configs, REMOTE_STORAGE_ENABLE)
            for number in range(len(topic.partitions)):
                key = (topic.topic_id, number)
                partition = TopicIdPartition(topic_id, topic.name, number)
                stored_offsets = stored.get(key, StoredOffsets())
                is_coordinated = stored_offsets.HasField("released_offset")
                # Only a leader knows what a tiered partition's replicas hold. A partition without
                # a leader is a finding by itself.
                if is_coordinated or (is_tiered and key in led):
                    partition_evidence = evidence_from_pb(
                        stored_offsets, led.get(key), gaps.get(key, ())
                    )
                    evidence[partition] = await self._with_topic_metadata(
                        partition, partition_evidence
                    )
                else:
                    evidence[partition] = OffsetEvidence(tiered=range(0))
                if not number % _PARTITIONS_PER_STEP:
                    await asyncio.sleep(0)
        loss_findings = await self.bounds.check(name, known, cluster, led, stored)
        return Survey(evidence, loss_findings)

    async def _ask(
        self, broker: Broker, request: ListLedOffsetsRequest, led: dict[_Key, LedOffsets]
    ) -> list[Finding]:
        """Adds the offsets of the partitions that one broker leads to `led`, and returns its findings.

        If the call fails, it returns one finding that says that the broker's partitions are not
        checked.
        """
        name, findings = f"broker {broker.broker_id}", list[Finding]()
        try:
            async with self._connect_broker(broker.broker_log_address) as channel:
                logs = BrokerLogClient(channel, deadline_s=_BROKER_DEADLINE_S)
                async for page in logs.list_led_offsets.retrying(False).send(request):
                    for offsets in page.partitions:
                        led[offsets.topic_id, offsets.partition] = offsets
                    findings += map(finding_from_pb, page.findings)
        except AquiferError as error:
            cause = f"audit: the partitions of {name} are not checked"
            return [
                FindingCode.CHECK_FAILED.found(
                    name, f"{cause}: {error.message}", "check that the manager can reach it"
                )
            ]
        return findings

    async def stored(self, name: str, topic_ids: Sequence[str] = ()) -> dict[_Key, StoredOffsets]:
        """Reads the stored offsets of one topic, of those in `topic_ids`, or of all."""
        listing = self._service.list_stored_offsets.within(_LISTING_DEADLINE_S)
        request = ListStoredOffsetsRequest(topic=name, topic_ids=topic_ids)
        return {
            (offsets.topic_id_partition.topic_id, offsets.topic_id_partition.partition): offsets
            async for page in listing.send(request)
            for offsets in page.partitions
        }

    async def _with_topic_metadata(
        self, partition: TopicIdPartition, evidence: OffsetEvidence
    ) -> OffsetEvidence:
        """Returns the evidence with the segments and log start that the metadata topic records.

        The evidence is unchanged if segments are recorded in the database, or if nothing is tiered.
        """
        if not (self._metadata.uses_metadata_topic and evidence.tiered):
            return evidence
        segments = [
            (epoch, range(first, last + 1))
            async for segment in self._metadata.list_remote_log_segments(partition)
            if segment.state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED
            for epoch, (first, last) in segment.epoch_ranges().items()
        ]
        recorded_log_start = await self._metadata.earliest_log_offset(partition) or 0
        start = max(evidence.tiered.start, recorded_log_start)
        return replace(evidence, segments=segments, tiered=range(start, evidence.tiered.stop))
