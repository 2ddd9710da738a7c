"""Compares the log bounds that leaders report with the last known ones, and records what has changed.

A log's *known bounds* are its start and end offsets as the audit last recorded them, with any
*losses*: offsets that the log has lost since. `led` has the leaders' reports, and `stored` has the
offsets that the metadata service knows.
"""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from aquifer.broker.v1.broker_log_service_pb2 import LedOffsets
from aquifer.metadata.v1 import audit_service_pb2 as pb
from aquifer.metadata.v1.cluster_metadata_service_pb2 import ClusterSnapshot, Topic
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_client.services.storage import StorageServiceClient
from aquifer_core.cluster_metadata.metadata_topic import STATE_CONFIG
from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.config.topic import UNCLEAN_ELECTION, is_true
from aquifer_core.errors import AquiferError
from aquifer_core.health.bounds import KnownBounds, SeenBounds, compared
from aquifer_core.health.findings import Finding
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_rpc.channel import Channel
from aquifer_rpc.convert.health import gap_from_pb
from aquifer_rpc.convert.known_bounds import BOUNDS_PER_MESSAGE, bounds_from_pb, bounds_to_pb

_LISTING_DEADLINE_S: Final = 60.0
_STORAGE_DEADLINE_S: Final = 2.0
_PARTITIONS_PER_STEP: Final = 500

Key = tuple[str, int]
"""Topic id and partition number."""
Known = Mapping[Key, tuple[int, KnownBounds]]
"""The last known bounds of each partition, with the version of their record."""


class BoundsAudit:
    """Detects logs that start later or end earlier than they did.

    Several audits may run at once. Methods raise `AquiferError` if the metadata service is unavailable.
    """

    def __init__(self, metadata: Channel, storage: Channel | None = None) -> None:
        self._metadata = MetadataServiceClient(metadata)
        self._storage = storage
        self._is_rehearsal = False

    async def known(self, topic: str, topic_ids: Sequence[str] = ()) -> Known:
        """Reads the last known bounds of one topic, of the topics in `topic_ids`, or of all topics.

        Read them before the cluster metadata and the leaders' reports. Otherwise a reported end
        could be compared with a known end that is newer.
        """
        request = pb.ListKnownBoundsRequest(topic=topic, topic_ids=topic_ids)
        pages = self._metadata.list_known_bounds.within(_LISTING_DEADLINE_S).send(request)
        return {
            (bounds.topic_id, bounds.partition): (bounds.version, bounds_from_pb(bounds))
            async for page in pages
            for bounds in page.bounds
        }

    async def check(
        self,
        name: str,
        known: Known,
        cluster: ClusterSnapshot,
        led: Mapping[Key, LedOffsets],
        stored: Mapping[Key, pb.StoredOffsets],
    ) -> list[Finding]:
        """Records the bounds that have changed, and returns a finding for each recorded loss.

        `name` selects one topic, or all if it is empty. A recovery rehearsal gets no findings,
        because it is bound to lack records.
        """
        changed: list[pb.KnownBounds] = []
        with_losses: dict[Key, KnownBounds] = {}
        # The metadata topic, which has `STATE_CONFIG`, is skipped: a rebuild retires it, and the
        # offsets of the segments that it records are audited anyway.
        topics = {
            topic.topic_id: topic
            for topic in cluster.topics
            if name in ("", topic.name) and STATE_CONFIG not in topic.configs
        }
        for count, (topic, key) in enumerate(_partitions(topics)):
            version, before = known.get(key, (0, KnownBounds()))
            seen = _seen(topic, led.get(key), stored.get(key))
            after = compared(before, seen) if seen else before
            if after != before:
                changed.append(bounds_to_pb(*key, version, after))
            elif before.losses:
                with_losses[key] = before
            if not count % _PARTITIONS_PER_STEP:
                await asyncio.sleep(0)
        with_losses |= await self._record(changed)
        if not with_losses or await self._is_rehearsal_now():
            return []
        return [
            finding
            for (topic_id, number), bounds in sorted(with_losses.items())
            for finding in bounds.findings(
                TopicIdPartition(KafkaUuid.parse(topic_id), topics[topic_id].name, number)
            )
        ]

    async def _record(self, changed: list[pb.KnownBounds]) -> dict[Key, KnownBounds]:
        """Stores changed bounds, and returns the database's bounds of those logs that have losses.

        The database skips a partition whose record has got a new version since it was read. That
        happens if a new log start was declared meanwhile.
        """
        with_losses: dict[Key, KnownBounds] = {}
        for start in range(0, len(changed), BOUNDS_PER_MESSAGE):
            response = await self._metadata.record_known_bounds(
                bounds=changed[start : start + BOUNDS_PER_MESSAGE]
            )
            for recorded in response.with_losses:
                with_losses[recorded.topic_id, recorded.partition] = bounds_from_pb(recorded)
        return with_losses

    async def _is_rehearsal_now(self) -> bool:
        """Whether this cluster is a recovery rehearsal, which a read-only storage service indicates.

        A rehearsal is bound to lack the records that only the running cluster's brokers have. If
        storage does not answer, its last answer stands.
        """
        if self._storage is not None:
            storage = StorageServiceClient(self._storage, deadline_s=_STORAGE_DEADLINE_S)
            try:
                reported = await storage.get_capabilities.retrying(False)()
            except AquiferError:
                return self._is_rehearsal
            self._is_rehearsal = reported.read_only
        return self._is_rehearsal


def _partitions(topics: Mapping[str, Topic]) -> Iterator[tuple[Topic, Key]]:
    for topic_id, topic in topics.items():
        yield from ((topic, (topic_id, number)) for number in range(len(topic.partitions)))


def _seen(
    topic: Topic, led: LedOffsets | None, stored: pb.StoredOffsets | None
) -> SeenBounds | None:
    """Returns the bounds that a partition's leader has reported.

    Returns None if there is no report, or if the report is from an earlier leader epoch.
    """
    if led is None or not led.HasField("bounds"):
        return None
    bounds, epochs = led.bounds, list(led.bounds.latest_epochs)
    if bounds.leader_epoch < topic.partitions[led.partition].leader_epoch:
        return None
    # The highest log start among the replicas is unknown until each has fetched in this epoch.
    highest_start_offset = None
    if bounds.HasField("highest_log_start_offset"):
        # A log start that the manager has recorded counts even before the replicas have applied it.
        recorded_start_offset = min(stored.log_start_offset, bounds.high_watermark) if stored else 0
        highest_start_offset = max(bounds.highest_log_start_offset, recorded_start_offset)
    return SeenBounds(
        start_offset=led.log_start_offset,
        highest_start_offset=highest_start_offset,
        high_watermark=bounds.high_watermark,
        end_offset=bounds.log_end_offset,
        leader_epoch=bounds.leader_epoch,
        # The list alternates between an epoch and its start offset.
        latest_epochs=list(zip(epochs[::2], epochs[1::2], strict=True)),
        gaps=[gap_from_pb(gap) for gap in topic.gaps if gap.partition == led.partition],
        allows_unclean_election=is_true(topic.configs, UNCLEAN_ELECTION),
        is_expiration_paused=is_true(topic.configs, EXPIRATION_PAUSED),
    )
