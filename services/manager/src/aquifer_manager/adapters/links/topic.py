"""The state of one topic that a link copies from its source cluster.

The *copy* is the topic in this cluster. A partition is *confirmed* while the source is known to
have the same history. An *item* is a checklist entry that stands in the way of the topic's
promotion, and a *passing* item is one that clears by itself.
"""

from collections.abc import Callable, Mapping
from typing import Final

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_client.kafka.reads import KafkaPartition
from aquifer_core.cluster_metadata.links import Check
from aquifer_core.cluster_metadata.read_replica import SourceRange
from aquifer_core.errors import AquiferError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.text.escaping import shortened

from aquifer_manager.adapters.links.failure import Failure
from aquifer_manager.adapters.links.partition import PartitionCopy
from aquifer_manager.adapters.links.parts import LinkContext
from aquifer_manager.adapters.links.source import SourceLog, SourceTopic
from aquifer_manager.domain.links.checklist import (
    Item,
    audited_loss,
    conflict_remedy,
    later_start,
    lost_here,
    open_transaction,
    passing,
)
from aquifer_manager.domain.links.configs import LinkedConfigs

QUIET_MS: Final = 3_000
"""How long the source's end offsets must stay the same before a promotion. That does not prove that
its producers have stopped.
"""

_MAX_TEXT: Final = 400


class TopicCopy:
    """A topic that is being copied.

    Attributes:
        source: The topic at the source; None if it was not there at the last look.
        configs: None until they are read.
        following: The latest failure to give the copy the source's configs and partition count.
        written_ms: When the source's end offsets were last seen to change.
        restarts: How often the copy was begun again.
        is_protected: Whether the source protects the topic against anonymous readers, according
            to the database; None until that is known.
        is_recorded: The bucket has a manifest with this topic. Until then, a rebuild would take its
            segments for a writable topic's.
        is_sealed: This manager has sealed it, so the remedies for a copy no longer apply.
    """

    def __init__(
        self, context: LinkContext, topic: pb.LinkedTopic, earlier: pb.TopicProgress | None
    ) -> None:
        """`earlier` is what another manager has reported of this copy."""
        self.name: Final = topic.name
        self.topic_id: Final = topic.topic_id
        self.source_topic_id: Final = topic.source_topic_id
        self.partitions: Final[list[PartitionCopy]] = []
        self.source: SourceTopic | None = None
        self.configs: LinkedConfigs | None = None
        self.following: Final = Failure()
        self.is_protected: bool | None = None
        self.is_recorded = self.is_sealed = False
        self._context = context
        self._earlier = earlier or pb.TopicProgress()
        self.restarts = self._earlier.restarts
        self._adopted_s = context.clock.monotonic_s()
        self._conflict = ""  # It is set if the source has deleted or recreated the topic.
        self._ends: list[int] = []  # The source's end offset of each partition, or -1.
        self.written_ms = 0
        # The partitions' total of `expired_offsets`, and when that total last changed.
        self._expired_offsets = self._expired_ms = 0
        self.grow(topic.partitions)

    @property
    def seen_ms(self) -> int:
        """When this manager last saw all of the source's partitions; 0 if it never has."""
        return min(partition.seen_ms for partition in self.partitions)

    @property
    def is_outdated(self) -> bool:
        """Whether the topic has to be copied again."""
        return any(partition.is_outdated for partition in self.partitions)

    @property
    def is_confirmed(self) -> bool:
        """Whether the source, as it was last seen, is known to have the copy's history in every partition."""
        return self.source is not None and all(
            partition.is_confirmed for partition in self.partitions
        )

    @property
    def is_replaceable(self) -> bool:
        """Whether the source can supply the whole topic again, so that the copy may be deleted.

        Every partition must be confirmed. Also, the last listing of each partition's offsets must
        have succeeded, and the partition's leader and leader epoch must not have changed since.
        """
        return (
            self.is_confirmed
            and self.source is not None
            and all(
                partition.seen is not None
                and partition.seen.partition == at_source
                and not partition.listing.cause
                for partition, at_source in zip(
                    self.partitions, self.source.partitions, strict=False
                )
            )
        )

    @property
    def delay_s(self) -> float:
        """The shortest time between two segments of a partition.

        It is the link's delay, but at most a quarter of the time for which the source keeps records
        and tombstones, so that they are fetched well before they can go.
        """
        kept_ms = (self.configs.tombstone_ms, self.configs.retention_ms) if self.configs else ()
        limits_ms = (limit_ms / 4 for limit_ms in kept_ms if limit_ms is not None)
        return min([self._context.delay_ms, *limits_ms]) / 1000

    def grow(self, count: int) -> None:
        """Adds partitions until the topic has `count` of them."""
        topic_id = KafkaUuid.parse(self.topic_id)
        self.partitions.extend(
            PartitionCopy(
                self._context, TopicIdPartition(topic_id, self.name, number), self._earlier
            )
            for number in range(len(self.partitions), count)
        )

    def find(self, source: SourceTopic | None) -> None:
        """Records the source's topic of this name; `source` is None if it was not described.

        If the topic is missing, or has another id and thus another history, `problem` reports that
        conflict and `self.source` becomes None.
        """
        is_same = source is not None and source.topic_id == self.source_topic_id
        self.source = source if is_same else None
        self._conflict = ""
        if source is None:
            self._conflict = (
                "the source has deleted it, or the link's user may not describe it; delete the "
                "copy too, or promote it with --force"
            )
        elif not is_same:
            self._conflict = f"the source has created it again; {conflict_remedy(self.name)}"

    def observe(self, logs: Mapping[KafkaPartition, SourceLog | AquiferError], at_ms: int) -> None:
        """Gives each partition the source's offsets, from a listing that began at `at_ms`.

        It also updates `written_ms` if an end offset has changed.
        """
        assert self.source is not None
        for partition, at_source in zip(self.partitions, self.source.partitions, strict=False):
            partition.observe(logs[at_source], at_ms, self.configs)
        ends = [partition.seen.end if partition.seen else -1 for partition in self.partitions]
        if ends != self._ends:
            self._ends, self.written_ms = ends, self._context.clock.now_ms()

    def end_of(self, number: int) -> int:
        """Where a partition of the source ended at the last look; -1 if that is unknown."""
        return self._ends[number] if number < len(self._ends) else -1

    def problem(self) -> str:
        """Why the copy will not get all of the source's records, or an empty text."""
        now_s = self._context.clock.monotonic_s()
        # `lasting` returns the cause of a failure only once that is unlikely to be transient.
        if cause := self._conflict or self.following.lasting(now_s):
            return cause
        if lost := self._first_item(lost_here):
            return str(lost)
        for partition in self.partitions:
            if cause := partition.copying.lasting(now_s) or partition.listing.lasting(now_s):
                return f"partition {partition.where.partition}: {cause}"
        return ""

    def damage(self) -> Item | None:
        """The item for records that were copied, and that consumers cannot read although no gap is recorded."""
        # An earlier audit may have seen another topic of this name.
        if finding := self._context.parts.audited_loss(self.name, self._adopted_s):
            return audited_loss(self.name, finding.cause)
        return self._first_item(later_start)

    def items(self) -> list[Item]:
        """Returns the items about the topic's records and transactions. They do not name the topic.

        If copying fails, that failure is the only item. Otherwise there are at most two items: the
        first open transaction at the source, and the first other reason that the copy is not final.
        """
        if cause := self.problem() or self.following.cause:
            return [Item.of_failure(cause, Check.RECORDS)]
        logs = ((one.where.partition, one.seen) for one in self.partitions)
        open_transactions = (
            open_transaction(number, log.stable)
            for number, log in logs
            if log and log.stable < log.end
        )
        first = next(open_transactions, None)
        return list(filter(None, [first, self._setup_item() or self._records_item()]))

    def progress(self) -> pb.TopicProgress:
        """Returns the topic's row in the link's report.

        Values that this manager has not seen yet come from the earlier manager's report.
        """
        earlier, partitions = self._earlier, self.partitions
        expired_offsets = sum(partition.expired_offsets for partition in partitions)
        if expired_offsets != self._expired_offsets:
            self._expired_offsets, self._expired_ms = expired_offsets, self._context.clock.now_ms()
        # A partition's `extent` has the copied offsets, and its `seen` has those at the source.
        progress = pb.TopicProgress(
            name=self.name,
            topic_id=self.topic_id,
            copied_offsets=sum(one.extent.end_offset for one in partitions if one.extent),
            source_offsets=sum(self._ends) if self.seen_ms else earlier.source_offsets,
            retained_offsets=sum(one.seen.end - one.seen.start for one in partitions if one.seen),
            seen_ms=self.seen_ms or earlier.seen_ms,
            complete_ms=min(partition.complete_ms for partition in partitions),
            problem="" if self.is_sealed else shortened(self.problem(), _MAX_TEXT),
            expired_offsets=earlier.expired_offsets + expired_offsets,
            expired_ms=self._expired_ms or earlier.expired_ms,
            restarts=self.restarts,
            has_diverged=any(partition.has_diverged for partition in partitions),
        )
        progress.lag = self._lag() if self.seen_ms else max(earlier.lag, self._lag())
        if not (progress.problem or self.is_sealed):
            progress.blocker = shortened(next(map(str, self.items()), ""), _MAX_TEXT)
        return progress

    def _first_item(
        self, check: Callable[[str, int, SourceRange, int], Item | None]
    ) -> Item | None:
        """Returns the first item that `check` finds in a partition, or None.

        `check` gets the topic's name, the partition, the copy's offsets and the source's log start.
        Such an item advises the operator to delete the copy, so it must not rest on stale offsets.
        A partition is therefore skipped unless its last listing at the source has succeeded.
        """
        found = (
            check(self.name, one.where.partition, one.extent, one.seen.start)
            for one in self.partitions
            if one.extent and one.seen and self._context.reaches_source and not one.listing.cause
        )
        return next(filter(None, found), None)

    def _setup_item(self) -> Item | None:
        """Returns an item if the topic is not read yet, differs in partitions, or is copied anew."""
        if self.source is None or self.configs is None or not self.is_recorded:
            return passing("the link has not read the source yet")
        if len(self.source.partitions) != len(self.partitions):
            return passing(
                f"it has {len(self.source.partitions)} partitions at the source, and {len(self.partitions)} here"
            )
        if self.is_outdated:
            return passing(
                "it is copied again, because the source has removed a tombstone before the link saw it"
            )
        return None

    def _partition_item(self) -> Item | None:
        """Returns an item for the first partition that is failing or has not been read, or None."""
        for partition in self.partitions:
            number, seen = partition.where.partition, partition.seen
            if cause := partition.listing.cause or partition.copying.cause:
                return Item.of_failure(f"partition {number}: {cause}", Check.RECORDS)
            if seen is None:
                return passing(f"partition {number}: it has not been read at the source yet")
        return None

    def _records_item(self) -> Item | None:
        """Returns the first reason why the copy's records are not final, or None if they are."""
        if item := self._partition_item() or self.damage():
            return item
        if self.seen_ms - self.written_ms < QUIET_MS:
            text = f"the source was written to in the last {QUIET_MS // 1000} s"
            return Item(Check.RECORDS, text, "stop its producers")
        incomplete = [partition for partition in self.partitions if not partition.has_all]
        if not incomplete:
            return None
        if all(partition.is_doubtful and not partition.lag for partition in incomplete):
            return passing(
                "it is compared with the source, which may have removed a tombstone before the link saw it"
            )
        return passing(f"{self._lag():,} offsets have not arrived")

    def _lag(self) -> int:
        return sum(partition.lag for partition in self.partitions)
