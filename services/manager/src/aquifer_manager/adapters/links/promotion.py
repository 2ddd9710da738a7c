"""Decides when the topics of a promotion are final, and seals them."""

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

import structlog
from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_core._concurrency.fan_out import gather_all
from aquifer_core.cluster_metadata.gaps import offsets_text
from aquifer_core.errors import AquiferError
from aquifer_rpc.client.calls import call_unary

from aquifer_manager.adapters.links.clients import named
from aquifer_manager.adapters.links.following import Topics
from aquifer_manager.adapters.links.partition import PartitionCopy, conflict_remedy
from aquifer_manager.adapters.links.parts import LinkContext
from aquifer_manager.adapters.links.source import Source
from aquifer_manager.adapters.links.topic import TopicCopy

logger = structlog.get_logger(__name__)

_LAST_COPIES_MS: Final = 10_000
"""How long a forced promotion goes on copying from a source that responds."""
_AT_ONCE: Final = 16
_SEAL_S: Final = 60.0


class Promotion:
    """One request for a promotion.

    Attributes:
        is_ripe: Nothing has stood in the way at the last look. The next one also reads the configs, groups and ACLs, and decides.
    """

    def __init__(self, context: LinkContext, topics: Topics, request: pb.Promotion) -> None:
        self.request: Final = request
        self.names: Final = frozenset(request.topics)
        self.is_ripe = request.force
        self._context = context
        self._topics = topics
        self._since_ms = context.clock.now_ms()

    @property
    def chosen(self) -> list[TopicCopy]:
        """The requested topics that are still being copied."""
        return [copy for name, copy in self._topics.copying.items() if name in self.names]

    def release(self) -> None:
        """Lets the topics that were not sealed be copied further."""
        for partition in _partitions(self.chosen):
            partition.is_held = False

    async def advance(self, source: Source | None, doubts: Sequence[str]) -> list[str]:
        """Seals the topics if it may, and otherwise returns what it waits for. Call it after each look at the source.

        Args:
            source: None if the look has failed.
            doubts: What that look has failed to read or to store.
        """
        chosen, was_ripe = self.chosen, self.is_ripe
        if gone := self.names.difference(self._topics.copying, self._topics.promoted):
            return [f"the link has no copy of {min(gone)!r}"]
        if self.request.force:
            return await self._force(chosen, doubts, has_source=source is not None)
        blockers = _blockers(chosen)
        self.is_ripe = not blockers
        if source is None or doubts or blockers:
            return [*doubts, *blockers]
        if not was_ripe or any(partition.is_busy for partition in _partitions(chosen)):
            return ["the source is read a last time"]
        blockers = (
            await self._bound_to_others(source, chosen)
            or await _unfinished(chosen)
            or await self._look_again(source, chosen)
        )
        if not blockers:
            await self._seal(list(map(_final, chosen)))
        return blockers

    async def _look_again(self, source: Source, chosen: Sequence[TopicCopy]) -> list[str]:
        """Returns what stands in the way now. The other checks take time, in which the source and the copy's bounds may have changed."""
        at_ms = self._context.clock.now_ms()
        logs = await source.logs(
            partition for copy in chosen if copy.source for partition in copy.source.partitions
        )
        for copy in chosen:
            copy.observe(logs, at_ms)
        return _blockers(chosen)

    async def _force(
        self, chosen: Sequence[TopicCopy], doubts: Sequence[str], *, has_source: bool
    ) -> list[str]:
        is_early = self._context.clock.now_ms() - self._since_ms < _LAST_COPIES_MS
        behind = [
            copy.name
            for copy in chosen
            if not (copy.problem() or copy.is_outdated)
            and not all(partition.has_all for partition in copy.partitions)
        ]
        if has_source and is_early and behind:
            return named("the last records are copied", behind)
        for partition in _partitions(chosen):
            partition.is_held = True
        if any(partition.is_busy for partition in _partitions(chosen)):
            return ["the last uploads end"]
        finals = []
        for copy in chosen:
            blocker = copy.blocker() if has_source else ""
            cuts = []
            for start in range(0, len(copy.partitions), _AT_ONCE):
                some = copy.partitions[start : start + _AT_ONCE]
                cuts += await gather_all(partition.cut_off() for partition in some)
            final = pb.FinalTopic(topic=_promoted(copy, sum(end for end, _ in cuts)))
            final.topic.losses.extend(self._losses(copy, cuts, [*doubts[:1], blocker]))
            finals.append(final)
        await self._seal(finals)
        return []

    def _losses(
        self, copy: TopicCopy, cuts: Sequence[tuple[int, int]], overridden: Sequence[str]
    ) -> list[str]:
        """Says what a forced promotion leaves behind."""
        missing = [
            f"{offsets_text(range(end, seen.end))} of partition {partition.where.partition}"
            for partition, (end, _) in zip(copy.partitions, cuts, strict=True)
            if (seen := partition.seen) is not None and seen.end > end
        ]
        progress, losses = copy.progress(), named("missing offsets", missing)
        if not losses and not copy.seen_ms and progress.lag:
            losses.append(f"at least {progress.lag:,} offsets are missing")
        if copy.seen_ms < self._since_ms:
            seen_at = datetime.fromtimestamp(progress.seen_ms // 1000, UTC).isoformat()
            losses.append(
                f"whatever the source took after {seen_at} is missing"
                if progress.seen_ms
                else "the source was never read, so any record may be missing"
            )
        if aborted := sum(count for _, count in cuts):
            losses.append(f"transactions without a copied outcome are aborted: {aborted}")
        return losses + [f"overridden: {cause}" for cause in overridden if cause]

    async def _bound_to_others(self, source: Source, chosen: Sequence[TopicCopy]) -> list[str]:
        """Names the linked topics that share a transactional producer with the chosen ones, and would stay behind."""
        copies = [copy for copy in self._topics.copying.values() if copy.source is not None]
        if len(copies) == len(chosen):
            return []
        listed = await source.transactional_producers(
            partition for copy in copies if copy.source for partition in copy.source.partitions
        )
        producers: dict[str, set[int]] = {}
        for partition, ids in listed.items():
            if isinstance(ids, AquiferError):
                return [f"{partition.topic}: {ids.message}"]
            producers.setdefault(partition.topic, set()).update(ids)
        own = set[int]().union(*(producers[copy.name] for copy in chosen))
        bound = [name for name, ids in producers.items() if name not in self.names and ids & own]
        return named("these topics share transactions with them, and must be promoted too", bound)

    async def _seal(self, finals: Sequence[pb.FinalTopic]) -> None:
        context = self._context
        request = pb.SealLinkedTopicsRequest(
            run=context.run, promotion_id=self.request.id, topics=finals
        )
        await call_unary(context.service.SealLinkedTopics, request, deadline_s=_SEAL_S, retry=False)
        for final in finals:
            logger.info(
                "linked_topic_sealed",
                link=context.run.name,
                topic=final.topic.name,
                losses=list(final.topic.losses),
            )


async def _unfinished(chosen: Sequence[TopicCopy]) -> list[str]:
    """Names the copies that end inside a transaction although the source has none open, as after the loss of a marker there."""
    partitions = _partitions(chosen)
    for start in range(0, len(partitions), _AT_ONCE):
        await gather_all(partition.reload() for partition in partitions[start : start + _AT_ONCE])
    return [
        f"{where.topic}: partition {where.partition} has a transaction whose outcome the source no longer has; {conflict_remedy(where.topic)}"
        for where in (one.where for one in partitions if one.has_open_transaction)
    ]


def _blockers(chosen: Sequence[TopicCopy]) -> list[str]:
    return [f"{copy.name}: {cause}" for copy in chosen if (cause := copy.blocker())]


def _final(copy: TopicCopy) -> pb.FinalTopic:
    extents = [partition.extent for partition in copy.partitions if partition.extent]
    ends = [extent.end_offset for extent in extents]
    return pb.FinalTopic(
        topic=_promoted(copy, sum(ends)),
        start_offsets=[extent.start_offset for extent in extents],
        end_offsets=ends,
    )


def _promoted(copy: TopicCopy, copied_offsets: int) -> pb.PromotedTopic:
    return pb.PromotedTopic(
        name=copy.name,
        topic_id=copy.topic_id,
        source_topic_id=copy.source_topic_id,
        copied_offsets=copied_offsets,
    )


def _partitions(copies: Sequence[TopicCopy]) -> list[PartitionCopy]:
    return [partition for copy in copies for partition in copy.partitions]
