"""Decides when the linked topics of a promotion have all their records, and seals them.

A promotion makes a link's topics, the *copies*, writable in this cluster. To *seal* a copy is to
end it at its last copied offset. An *item* is a checklist entry that stands in the way, and a
*passing* item is one that clears by itself.
"""

import math
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime
from typing import Final

import structlog
from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_core.cluster_metadata.gaps import offsets_text
from aquifer_core.cluster_metadata.links import Check, named
from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.text.escaping import shortened

from aquifer_manager.adapters.links.following import Topics
from aquifer_manager.adapters.links.partition import PartitionCopy
from aquifer_manager.adapters.links.parts import LinkContext
from aquifer_manager.adapters.links.source import Source, SourceLog
from aquifer_manager.adapters.links.topic import TopicCopy
from aquifer_manager.domain.links.checklist import (
    Item,
    conflict_remedy,
    passing,
    running_producers,
    shortlist,
)

logger = structlog.get_logger(__name__)

_LAST_COPIES_MS: Final = 10_000
"""How long a forced promotion goes on copying from a source that responds."""
_CUT_OFFS_AT_ONCE: Final = 16
_RELOADS_AT_ONCE: Final = 64
_MAX_STRANDED: Final = 20
_SEAL_S: Final = 60.0
_LOOK_S: Final = 0.005
"""Each queued upload adds this time to the pause between two looks at the source."""
_MAX_LOOK_S: Final = 10.0


class Promotion:
    """One request for a promotion, for a dry run, or to catch up.

    A *look* is one reading of the source, and an *item* is something that stands in the way.
    `advance` follows each look. A promotion waits while there are items about the topics' logs, and
    is *ripe* while there are none. The next look then also reads the configs, groups and ACLs. If
    that leaves no item that the operator has not accepted, and a last comparison finds the logs
    unchanged, the topics are *sealed*. A dry run seals nothing, and a request to catch up only
    waits for the decided records that the source had at the first look. A forced promotion goes on
    copying for up to ten seconds, then seals what it has and records what it leaves behind.

    Unless the promotion is forced, the deciding look follows one that found the logs complete, so
    the configs, groups and ACLs are read after the last records have arrived. The cost is that the
    source's clients must stay stopped for several looks. A request lapses unless the command
    repeats it, so an abandoned command does not seal topics much later. See "A promotion" in
    docs/internals/links.md.

    Attributes:
        is_ripe: Nothing has stood in the way at the last look. The next one also reads the configs,
            groups and ACLs, and decides.
        review: What the last such look has found; None before it, and while the next one is being
            prepared.
    """

    def __init__(self, context: LinkContext, topics: Topics, request: pb.Promotion) -> None:
        self.request: Final = request
        self.names: Final = frozenset(request.topics or request.reviewed_topics)
        self.is_dry_run: Final = not request.topics
        self.is_ripe = request.force or (self.is_dry_run and not request.only_copies)
        self.review: pb.Review | None = None
        self._context = context
        self._topics = topics
        self._since_ms = context.clock.now_ms()
        self._advanced_s = -math.inf
        # Where each partition of the source ended when this request first saw it.
        self._first_ends: dict[PartitionCopy, int] = {}

    @property
    def chosen(self) -> list[TopicCopy]:
        """The requested topics that are still being copied."""
        return [copy for name, copy in self._topics.copying.items() if name in self.names]

    def is_uploading(self, now_s: float) -> bool:
        """Whether so many uploads are queued that another look at the source would only delay them."""
        queued = sum(partition.is_busy for partition in _partitions(self.chosen))
        pause_s = min(_MAX_LOOK_S, queued * _LOOK_S)
        return not self.request.force and now_s - self._advanced_s < pause_s

    def release(self) -> None:
        """Lets the topics that were not sealed be copied further."""
        for partition in _partitions(self.chosen):
            partition.is_held = False

    async def advance(
        self, source: Source | None, others: Sequence[Item], at_ms: int
    ) -> list[Item]:
        """Seals the topics if nothing stands in the way, and otherwise returns the open items.

        Call it after each look at the source. It also updates `is_ripe` and `review`.

        Args:
            source: None if the look has failed.
            others: The open items that are not about the topics' logs.
            at_ms: When the look began.
        """
        chosen, was_ripe, self.review = self.chosen, self.is_ripe, None
        self._advanced_s = self._context.clock.monotonic_s()
        if gone := self.names.difference(self._topics.copying, self._topics.promoted):
            return [
                Item(Check.LINK, f"the link has no copy of {min(gone)!r}", "name the other topics")
            ]
        if self.request.only_copies:  # A request to catch up seals nothing.
            items = shortlist([*others, *self._catch_up_items(chosen, at_ms)])
            self.review = pb.Review(items=map(item_to_pb, items))
            return items
        others = shortlist(others, self.request.accepted)
        if self.request.force and chosen and not self.is_dry_run:
            return await self._force(chosen, others, has_source=source is not None)

        late = await self._late_writes(source, chosen) if self.request.expects_no_writes else []
        log_items = [*late, *items_of(chosen), *self._undescribed_items(source, at_ms)]
        self.is_ripe = not log_items or self.is_dry_run
        # These topics are already promoted, but the source has records that were never copied.
        stranded = [row for row in self._topics.watched(self.names) if row.lag]
        items = shortlist([*others, *log_items])
        # The operator gets a review once the result is conclusive: this look has read everything,
        # or a late write blocks the promotion for good, or all topics are already promoted.
        if was_ripe or late or not chosen:
            self.review = pb.Review(
                items=map(item_to_pb, items),
                left_behind=[
                    row.left_behind or f"{row.lag:,} offsets of {row.name}"
                    for row in stranded[:_MAX_STRANDED]
                ],
                is_after_promotion=not chosen,
            )
        if source is None or items or self.is_dry_run or not chosen:
            return items

        # No item is open. Sealing still needs a look that has read the configs, groups and ACLs
        # (`was_ripe`), no copying in progress, and two last checks of the logs.
        if not was_ripe or any(partition.is_busy for partition in _partitions(chosen)):
            return [passing("the source is read a last time")]
        if not (items := await _unfinished(chosen) or await self._look_again(source, chosen)):
            await self._seal(list(map(_final_topic, chosen)))
        self.review = pb.Review(items=map(item_to_pb, shortlist(items)))
        return items

    def _catch_up_items(self, chosen: Sequence[TopicCopy], at_ms: int) -> Iterator[Item]:
        """Yields an item for each topic that has not caught up with the source.

        The target is the last stable offset that each partition had at this request's first look,
        which is recorded here. `at_ms` is when the present look began.
        """
        for copy in chosen:
            missing_offsets = 0
            for partition in copy.partitions:
                # `seen` has the offsets at the source, and `extent` those that have been copied.
                if partition.seen and partition.seen_ms >= at_ms:
                    self._first_ends.setdefault(partition, partition.seen.stable)
                if partition.extent and partition in self._first_ends:
                    missing_offsets += max(
                        0, self._first_ends[partition] - partition.extent.end_offset
                    )
            if cause := copy.problem():
                yield Item.of_failure(cause, Check.RECORDS).about(copy.name)
            elif not all(one.extent and one in self._first_ends for one in copy.partitions):
                yield passing("it has not been read at the source yet").about(copy.name)
            elif item := copy.damage():
                yield item.about(copy.name)
            elif missing_offsets:
                yield passing(f"{missing_offsets:,} offsets have not arrived").about(copy.name)
            elif not all(one.is_confirmed for one in copy.partitions):
                yield passing("its last records are compared with the source's").about(copy.name)

    async def _late_writes(self, source: Source | None, chosen: Sequence[TopicCopy]) -> list[Item]:
        """Returns an item that names the partitions which were written to after the first look.

        The first look's end offsets are recorded here. Transaction markers do not count as writes,
        because a fence at the source still lets transactions end.
        """
        without_first_end = {
            partition.seen.partition: partition
            for partition in _partitions([copy for copy in chosen if copy.source])
            if partition.seen and partition not in self._first_ends
        }
        if source is not None:
            ends = await source.written_ends(without_first_end)
            self._first_ends |= {
                without_first_end[key]: end for key, end in ends.items() if isinstance(end, int)
            }
        late = (
            partition.where
            for partition, end in self._first_ends.items()
            if partition.written_offset >= end
        )
        return running_producers([f"{where.topic}-{where.partition}" for where in late])

    def _undescribed_items(self, source: Source | None, at_ms: int) -> list[Item]:
        """Returns an item that names the promoted topics which the look at `at_ms` has missed.

        The link keeps watching a promoted topic at the source, to notice records that were left
        behind. There is an item only if the source responds, and all requested topics are already
        promoted.
        """
        rows = self._topics.watched(self.names) if source and not self.chosen else ()
        names = [row.name for row in rows if row.seen_ms < at_ms]
        texts = named("the source does not describe all partitions of", names)
        return [
            Item(Check.LINK, text, "check its brokers, and the rights of the link's user")
            for text in texts
        ]

    async def _look_again(self, source: Source, chosen: Sequence[TopicCopy]) -> list[Item]:
        """Lists the source's offsets a last time, and returns the items that stand in the way.

        The other checks take time, in which the source and the copy's bounds may have changed. A
        leader whose log extends beyond its high watermark also yields an item.
        """
        at_ms = self._context.clock.now_ms()
        partitions = [one for copy in chosen if copy.source for one in copy.source.partitions]
        logs, ends = await source.logs(partitions), await source.written_ends(partitions)
        for copy in chosen:
            copy.observe(logs, at_ms)
        unreplicated = [
            f"{key.topic}-{key.number}"
            for key, log in logs.items()
            if isinstance(log, SourceLog) and ends[key] != log.end
        ]
        texts = named("the source's followers may lack records of", unreplicated)
        return [
            *items_of(chosen),
            *(Item(Check.RECORDS, text, "check its brokers") for text in texts),
        ]

    async def _force(
        self, chosen: Sequence[TopicCopy], other_items: Sequence[Item], *, has_source: bool
    ) -> list[Item]:
        """Advances a forced promotion. Returns what it waits for, or nothing once it has sealed.

        While the source responds, copying goes on for up to `_LAST_COPIES_MS`. After that, no new
        upload may start (`is_held`). Once the running uploads have ended, each partition is cut off
        at its last copied offset, and the topics are sealed.

        `other_items` are the open items that are not about the logs. The first of them is recorded
        with each topic's losses, as an item that the operator has overridden.
        """
        is_early = self._context.clock.now_ms() - self._since_ms < _LAST_COPIES_MS
        behind = [
            copy.name
            for copy in chosen
            if not (copy.problem() or copy.is_outdated)
            and not all(partition.has_all for partition in copy.partitions)
        ]
        if has_source and is_early and behind:
            return list(map(passing, named("the last records are copied", behind)))
        for partition in _partitions(chosen):
            partition.is_held = True
        if any(partition.is_busy for partition in _partitions(chosen)):
            return [passing("the last uploads end")]
        finals = []
        for copy in chosen:
            overridden = [*other_items[:1], *(copy.items() if has_source else ())]
            cuts = []
            for start in range(0, len(copy.partitions), _CUT_OFFS_AT_ONCE):
                batch = copy.partitions[start : start + _CUT_OFFS_AT_ONCE]
                cuts += await gather_all(partition.cut_off() for partition in batch)
            final = pb.FinalTopic(topic=_promoted_topic(copy, [end for end, _ in cuts]))
            final.topic.losses.extend(self._losses(copy, cuts, overridden))
            finals.append(final)
        await self._seal(finals)
        return []

    def _losses(
        self, copy: TopicCopy, cuts: Sequence[tuple[int, int]], overridden: Sequence[Item]
    ) -> list[str]:
        """Returns texts that say what a forced promotion of a topic leaves behind.

        Args:
            cuts: For each partition, the end of its copied offsets and the number of transactions
                that were aborted there.
            overridden: The checklist items that the promotion ignores.
        """
        missing = [
            f"{offsets_text(range(end, seen.end))} of partition {partition.where.partition}"
            for partition, (end, _) in zip(copy.partitions, cuts, strict=True)
            if (seen := partition.seen) is not None and seen.end > end
        ]
        progress, losses = copy.progress(), named("missing offsets", missing)
        # If this manager has never seen the whole topic, the lag that was last reported is used.
        if not losses and not copy.seen_ms and progress.lag:
            losses.append(f"at least {progress.lag:,} offsets are missing")
        # The source has not been read since the promotion was requested, so it may have more.
        if copy.seen_ms < self._since_ms:
            seen_at = datetime.fromtimestamp(progress.seen_ms // 1000, UTC).isoformat()
            losses.append(
                f"whatever the source took after {seen_at} is missing"
                if progress.seen_ms
                else "the source was never read, so any record may be missing"
            )
        # Gaps are offsets that were copied and then lost here. A gap is moot if the source has
        # deleted it too. The copy's log start does not show that, because it rises past a lost
        # first segment.
        lost = [
            f"{offsets_text(gap.offsets)} of partition {gap.partition}"
            for partition in copy.partitions
            if (extent := partition.extent) is not None
            for gap in extent.gaps
            if partition.seen is None or gap.end_offset > partition.seen.start
        ]
        losses += named("offsets that the copy has lost", lost)
        if aborted := sum(count for _, count in cuts):
            losses.append(f"transactions without a copied outcome are aborted: {aborted}")
        return losses + [f"overridden: {shortened(item.text, 400)}" for item in overridden]

    async def _seal(self, finals: Sequence[pb.FinalTopic]) -> None:
        context = self._context
        await context.service.seal_linked_topics.within(_SEAL_S)(
            run=context.run, promotion_id=self.request.id, topics=finals
        )
        for final in finals:
            self._topics.copying[final.topic.name].is_sealed = True
            logger.info(
                "linked_topic_sealed",
                link=context.run.name,
                topic=final.topic.name,
                losses=list(final.topic.losses),
            )


async def _unfinished(chosen: Sequence[TopicCopy]) -> list[Item]:
    """Returns an item for each partition whose copy ends inside a transaction.

    The caller has found no open transaction at the source, so the source must have lost the
    outcome, as after the loss of a marker there.
    """
    partitions = _partitions(chosen)
    for start in range(0, len(partitions), _RELOADS_AT_ONCE):
        await gather_all(
            partition.reload() for partition in partitions[start : start + _RELOADS_AT_ONCE]
        )
    return [
        Item(
            Check.TRANSACTIONS,
            f"partition {where.partition} has a transaction whose outcome the source no longer has",
            conflict_remedy(where.topic),
        ).about(where.topic)
        for where in (one.where for one in partitions if one.has_open_transaction)
    ]


def items_of(copies: Iterable[TopicCopy]) -> list[Item]:
    """The open items about the logs of some topics."""
    return [item.about(copy.name) for copy in copies for item in copy.items()]


def item_to_pb(item: Item) -> pb.ChecklistItem:
    """Converts an item, and bounds its size."""
    text, remedy = shortened(item.text, 5000), shortened(item.remedy, 1000)
    return pb.ChecklistItem(kind=item.kind, text=text, remedy=remedy, is_passing=item.is_passing)


def _final_topic(copy: TopicCopy) -> pb.FinalTopic:
    extents = [partition.extent for partition in copy.partitions if partition.extent]
    ends = [extent.end_offset for extent in extents]
    return pb.FinalTopic(
        topic=_promoted_topic(copy, ends),
        start_offsets=[extent.start_offset for extent in extents],
        end_offsets=ends,
    )


def _promoted_topic(copy: TopicCopy, ends: Sequence[int]) -> pb.PromotedTopic:
    return pb.PromotedTopic(
        name=copy.name,
        topic_id=copy.topic_id,
        source_topic_id=copy.source_topic_id,
        copied_offsets=sum(ends),
        end_offsets=ends,
    )


def _partitions(copies: Sequence[TopicCopy]) -> list[PartitionCopy]:
    return [partition for copy in copies for partition in copy.partitions]
