"""Finds the deleted records that are still in place, and not in the store's trash.

They are in segments that their topics still have, or await tiering on the leader. They lie between
a partition's two starts: the kept start, below which records are erased, and the log start, below
which clients see nothing.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from aquifer.metadata.v1 import trash_service_pb2 as pb
from aquifer_core.cluster_metadata.gaps import without
from aquifer_core.config.topic import is_coordinated
from aquifer_core.ids import TopicIdPartition
from aquifer_core.remote_log.local_log import LogDescription, LogQuery
from aquifer_rpc.convert import tip_from_pb

from aquifer_admin.cluster.logs import describe_logs
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Metadata, Snapshot

_LISTING_S: Final = 600.0


@dataclass(frozen=True, slots=True)
class Starts:
    """A partition's kept start and log start, and the deleted records between them.

    Attributes:
        recorded: What the metadata service knows.
        log: The leader's log, if it was asked and has answered.
    """

    where: TopicIdPartition
    recorded: pb.KeptRecords
    log: LogDescription | None = None

    @property
    def log_start_offset(self) -> int:
        """The start that clients see."""
        return max(self.recorded.log_start_offset, self.log.log_start_offset if self.log else 0)

    @property
    def untiered(self) -> range:
        """The deleted offsets that the leader holds until they are tiered."""
        first = self.log.kept_start_offset if self.log else self.log_start_offset
        return range(max(first, self.recorded.kept_start_offset), self.log_start_offset)

    @property
    def offsets(self) -> range:
        """The deleted offsets that can be restored, and are not in the store's trash.

        The older ones are in the partition's remote segments, and the newer ones are `untiered`.
        """
        recorded, end = self.recorded, self.log_start_offset
        if not recorded.kept_until_ms:  # The topic has no trash, or the partition is deleted.
            return range(0)
        first = self.untiered.start
        # The partition's finished segments span `stored_offset` to `tiered_offset`, if it has any.
        if recorded.HasField("stored_offset"):
            first = min(first, max(recorded.stored_offset, recorded.kept_start_offset))
            # If the leader holds no deleted records, nothing after those segments can be restored.
            end = end if self.untiered else min(end, recorded.tiered_offset)
        return range(first, end)

    def count(self, offsets: range) -> int:
        """Returns how many of these offsets are still in their grace period."""
        final = (range(each.start_offset, each.end_offset) for each in self.recorded.final)
        return sum(map(len, without([offsets], final)))


async def read_starts(session: Session, snapshot: Snapshot, name: str = "") -> list[Starts]:
    """Reads the kept start and log start of tiered partitions, from metadata and from the leaders.

    With a `name`, it covers every partition of the topics with that name. Without one, it covers
    all partitions that have deleted records in place. It then asks a leader only if tiering has not
    reached the log start, because only that leader can hold deleted records that are not tiered.
    """
    recorded = await _read_recorded(session.metadata, name)
    asked = [
        key for key, kept in recorded.items() if name or kept.tiered_offset < kept.log_start_offset
    ]
    logs = await describe_leaders(session, snapshot, asked)
    if any(recorded[where].tiered_offset < log.kept_start_offset for where, log in logs.items()):
        # A leader has dropped records that the metadata above does not show as tiered. Records that
        # were tiered between the two reads would appear in neither, so metadata is read again.
        recorded = await _read_recorded(session.metadata, name)
    return [Starts(where, row, logs.get(where)) for where, row in recorded.items()]


async def _read_recorded(metadata: Metadata, name: str) -> dict[TopicIdPartition, pb.KeptRecords]:
    pages = await metadata.list_kept_records.within(_LISTING_S)(topic=name)
    return {tip_from_pb(row.partition): row for page in pages for row in page.partitions}


async def describe_leaders(
    session: Session, snapshot: Snapshot, partitions: Iterable[TopicIdPartition]
) -> dict[TopicIdPartition, LogDescription]:
    """Returns each partition's log as its leader describes it, also for topics in the trash.

    A partition is omitted if its leader does not answer.
    """
    # With `catch_up`, the broker waits for a log that is briefly without a leader because its topic
    # is moving to the trash.
    queries = (
        (
            info.leader,
            LogQuery(topic_id_partition=where, catch_up=not is_coordinated(topic.configs)),
        )
        for where in partitions
        if (topic := snapshot.hosted(where.topic_id)) and (info := topic.partition(where.partition))
    )
    logs = await describe_logs(session, snapshot, queries, logs_per_request=500, retry=False)
    return {log.topic_id_partition: log for _, log in logs if log.leader}
