"""Keeps a link's topics in step with the source's, and watches the source of the promoted ones."""

import math
from collections.abc import Collection, Mapping, Sequence
from typing import Final

import structlog
from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_core.bounds.services import LINK_TOPICS
from aquifer_core.cluster_metadata.links import OTHER_WAY, RESERVED_PREFIX, named
from aquifer_core.cluster_metadata.metadata_topic import DEFAULT_NAME
from aquifer_core.config.protection import is_news
from aquifer_core.errors import AquiferError, InvalidRequestError, UnavailableError
from aquifer_core.runtime.backoff import Backoff
from aquifer_core.text.escaping import shortened

from aquifer_manager.adapters.links.failure import Failure
from aquifer_manager.adapters.links.parts import LinkContext
from aquifer_manager.adapters.links.protection import Protection
from aquifer_manager.adapters.links.source import Source, SourceLog, SourceTopic
from aquifer_manager.adapters.links.topic import TopicCopy
from aquifer_manager.domain.links.checklist import left_behind
from aquifer_manager.domain.links.configs import LinkedConfigs

logger = structlog.get_logger(__name__)

_PARTITIONS_PER_REQUEST: Final = 2_000
_EPOCH_STEP: Final = 1 << 19
"""A source's leader epoch is rounded up to a multiple of this, so that an election there changes nothing here."""
_LISTING_S: Final = 0.0005
"""The pause between two listings of all the source's topics grows by this for each of their partitions."""
_MAX_TEXTS: Final = 256 << 10
"""After this many characters, a report shortens its topics' texts further, so that it fits a message."""
_RECOPIES: Final = Backoff.between(1.0, 600.0)


class Topics:
    """The topics of a link.

    Attributes:
        copying: By name.
        sealed: The ids of the topics that wait to be opened.
        promoted: The sealed and the writable topics, by name.
        at_source: The names of the source's topics, except those of its brokers.
        source_partitions: How many partitions the linked and promoted topics have at the source.
        has_news: A topic was created or changed, which the next `adopt` shows.
    """

    def __init__(self, context: LinkContext) -> None:
        self.copying: dict[str, TopicCopy] = {}
        self.sealed: list[str] = []
        self.promoted: dict[str, pb.PromotedTopic] = {}
        self.at_source: set[str] = set()
        self.source_partitions = 0
        self.has_news = False
        self._context = context
        self._protection = Protection(context)
        self._earlier: dict[str, pb.TopicProgress] = {}
        self._watched: dict[str, pb.TopicProgress] = {}
        self._followed: dict[str, pb.FollowedTopic] = {}
        self._refused: dict[str, Failure] = {}
        self._recopies: dict[str, tuple[int, float]] = {}
        self._may_retry = False
        self._listing_due_s = -math.inf
        self._listed_for = context.patterns

    def is_linked(self, name: str) -> bool:
        """Whether the link copies a topic of this name, or would, or has promoted it."""
        return (
            name in self.copying or name in self.promoted or self._context.patterns.has_topic(name)
        )

    def watched(self, names: Collection[str]) -> list[pb.TopicProgress]:
        """What was last seen at the source of the promoted topics among these."""
        return [self._watched[name] for name in names if name in self._watched]

    def adopt(self, state: pb.SyncLinkResponse) -> None:
        """Takes the link's topics from the database."""
        self._earlier |= {progress.topic_id: progress for progress in state.report.topics}
        before, self.copying = self.copying, {}
        for topic in state.topics:
            known = before.get(topic.name)
            if topic.sealed:
                continue
            if known is None or known.topic_id != topic.topic_id:
                restarts = known.restarts + 1 if known and known.is_outdated else 0
                known = TopicCopy(self._context, topic, self._earlier.pop(topic.topic_id, None))
                known.restarts += restarts
            known.grow(topic.partitions)
            known.is_protected = topic.is_protected if topic.HasField("is_protected") else None
            self.copying[topic.name] = known
            self._refused.pop(topic.name, None)
        for name, gone in before.items():
            if self.copying.get(name) is not gone:
                self._followed.pop(name, None)
                for partition in gone.partitions:
                    partition.is_held = True
        self.sealed = [topic.topic_id for topic in state.topics if topic.sealed]
        self.promoted = {row.name: row for row in state.promoted if row.name not in self.copying}
        self._watched = {
            name: self._watched.get(name)
            or self._earlier.pop(row.topic_id, None)
            or pb.TopicProgress(name=name, topic_id=row.topic_id)
            for name, row in self.promoted.items()
        }

    async def refresh_copies(self) -> None:
        """Reads the bounds of the copies that are new, or that something else has changed, such as a rebuild."""
        if not self.copying:
            return
        ranges = self._context.ranges
        changed = await ranges.changed()
        keys = None if changed is None else set(changed)
        partitions = [copy for topic in self.copying.values() for copy in topic.partitions]
        for copy in partitions:
            copy.is_stale |= keys is None or (copy.where.topic_id, copy.where.partition) in keys
        # A running step may have read the bounds before the change, so its partition stays stale.
        copies = [copy for copy in partitions if copy.is_stale and not copy.is_busy]
        extents = await ranges.of([copy.where for copy in copies])
        for copy in copies:
            copy.adopt(extents[copy.where])
            copy.is_stale = False

    async def look(
        self,
        source: Source,
        hurried: Collection[str],
        *,
        is_forced: bool,
        only_hurried: bool,
        with_configs: bool,
    ) -> None:
        """Reads the source's topics and offsets, and passes on what has changed.

        `hurried` are about to be promoted. If that `is_forced`, it would not wait for a new copy,
        so none of them is replaced.
        """
        at_ms = self._context.clock.now_ms()
        now_s, patterns = self._context.clock.monotonic_s(), self._context.patterns
        lists_all = not only_hurried and (
            now_s >= self._listing_due_s or patterns is not self._listed_for
        )
        known = hurried if only_hurried else [*self.copying, *self.promoted]
        found = await source.topics(None if lists_all else known)
        copies = [
            copy for name, copy in self.copying.items() if not only_hurried or name in hurried
        ]
        for copy in copies:
            copy.find(found.get(copy.name))
        new = []
        self._may_retry |= with_configs
        if not only_hurried:
            self.source_partitions = sum(
                len(found[name].partitions) for name in known if name in found
            )
        if lists_all:
            self.at_source = {name for name in found if not found[name].is_internal} - {
                DEFAULT_NAME
            }
            new, self._may_retry = self._new(found, retry=self._may_retry), False
        outdated = {
            copy.name
            for copy in copies
            if not (is_forced and copy.name in hurried)
            and self._may_recopy(copy, is_hurried=copy.name in hurried)
        }
        is_protected = await self._protect(
            source, copies, new, anyway=bool(hurried) and with_configs
        )
        await self._follow(source, copies, new, outdated, is_protected, with_configs=with_configs)
        if lists_all:
            pause_s = sum(len(topic.partitions) for topic in found.values()) * _LISTING_S
            self._listing_due_s, self._listed_for = now_s + pause_s, patterns
        promoted = [name for name in self.promoted if not only_hurried or name in hurried]
        watched = [found[name] for name in promoted if name in found]
        described = [*watched, *(copy.source for copy in copies if copy.source)]
        logs = await source.logs(partition for topic in described for partition in topic.partitions)
        for copy in copies:
            if copy.source is not None:
                copy.observe(logs, at_ms)
        await self._watch_unlisted(source, [name for name in promoted if name not in found], at_ms)
        for topic in watched:
            listed = [logs[partition] for partition in topic.partitions]
            seen = [log for log in listed if isinstance(log, SourceLog)]
            await self._watch(source, topic, seen, at_ms)

    def doubt_histories(self) -> None:
        """Has every copy compared with the source again."""
        for copy in self.copying.values():
            for partition in copy.partitions:
                partition.doubt_history()

    def progress(self) -> list[pb.TopicProgress]:
        """Returns the topics' part of the report."""
        now_s = self._context.clock.monotonic_s()
        refused = (
            pb.TopicProgress(name=name, problem=shortened(cause, 400))
            for name, failure in self._refused.items()
            if (cause := failure.lasting(now_s))
        )
        rows = [
            *(copy.progress() for copy in self.copying.values()),
            *self._watched.values(),
            *refused,
        ]
        room = _MAX_TEXTS
        for row in rows:
            if (room := room - len(row.problem) - len(row.blocker) - len(row.left_behind)) < 0:
                row.problem, row.blocker = shortened(row.problem, 50), shortened(row.blocker, 50)
                row.left_behind = shortened(row.left_behind, 50)
        return rows

    def notes(self) -> list[str]:
        """What is not copied."""
        unknown = {
            key for copy in self.copying.values() if copy.configs for key in copy.configs.unknown
        }
        reserved = [
            name
            for name in self.at_source
            if self._context.patterns.passes_over(name) and not self.is_linked(name)
        ]
        return [
            *named("topic configs that this cluster lacks", unknown),
            *named(
                f"topics that begin with {RESERVED_PREFIX}, unless --topics names them", reserved
            ),
        ]

    def _new(self, found: Mapping[str, SourceTopic], *, retry: bool) -> list[SourceTopic]:
        """Chooses the topics to create. One that was refused is tried again only with `retry`."""
        unseen = self.at_source.difference(self.copying, self.promoted)
        new = [found[name] for name in sorted(unseen) if self.is_linked(name)]
        room = max(0, LINK_TOPICS.most - len(self.copying) - len(self.promoted))
        names = {topic.name for topic in new[: room + 1]}
        self._refused = {name: failure for name, failure in self._refused.items() if name in names}
        if new[room:]:
            self._refuse(new[room].name, LINK_TOPICS.refusal(LINK_TOPICS.most + len(new) - room))
        return [topic for topic in new[:room] if retry or topic.name not in self._refused]

    async def _protect(
        self,
        source: Source,
        copies: Collection[TopicCopy],
        new: Collection[SourceTopic],
        *,
        anyway: bool,
    ) -> dict[str, bool]:
        """Records the protection that copies have gained, before more of their records are fetched.

        Returns that of the new topics too.
        """
        unsettled = [copy for copy in copies if not copy.is_protected]
        found = await self._protection.read(
            source,
            [copy.name for copy in unsettled] + [topic.name for topic in new],
            anyway=anyway or bool(new) or any(copy.is_protected is None for copy in unsettled),
        )
        if news := [copy for copy in unsettled if is_news(copy.is_protected, found.get(copy.name))]:
            said = {copy.name: found[copy.name] for copy in news}
            await self._context.service.follow_topics(run=self._context.run, is_protected=said)
            for copy in news:
                copy.is_protected = said[copy.name]
        return found

    async def _follow(
        self,
        source: Source,
        copies: Collection[TopicCopy],
        new: Collection[SourceTopic],
        outdated: Collection[str],
        is_protected: Mapping[str, bool],
        *,
        with_configs: bool,
    ) -> None:
        present = [(copy, copy.source) for copy in copies if copy.source is not None]
        unread = [copy.name for copy, _ in present if with_configs or copy.configs is None]
        configs = await source.configs([*unread, *(topic.name for topic in new)])
        wanted = []
        for topic in new:
            if not topic.topic_id:
                cause = "the source gives it no id; raise the source's inter.broker.protocol.version to 3.1 or later"
                cause += f"; {OTHER_WAY}"
                self._refuse(topic.name, InvalidRequestError(cause))
            elif isinstance(read := configs.get(topic.name), LinkedConfigs):
                wanted.append(self._wanted(topic, read))
            else:
                self._refuse(topic.name, read or UnavailableError("the source omits its configs"))
        for copy, topic in present:
            if isinstance(read := configs.get(copy.name), AquiferError):
                self._refuse(copy.name, read)
                self._followed.pop(copy.name, None)
            elif (known := read or copy.configs) is not None and (read or not copy.following.cause):
                copy.configs, followed = known, self._wanted(topic, known)
                if copy.name in outdated:
                    followed.outdated_topic_id = copy.topic_id
                if followed != self._followed.get(copy.name):
                    wanted.append(followed)
        await self._send_all(wanted, is_protected)

    async def _send_all(
        self, wanted: list[pb.FollowedTopic], is_protected: Mapping[str, bool]
    ) -> None:
        while wanted:
            count = partitions = 0
            while count < len(wanted) and partitions < _PARTITIONS_PER_REQUEST:
                partitions += 20 + wanted[count].partitions
                count += 1
            await self._send(wanted[:count], is_protected)
            del wanted[:count]

    async def _send(self, topics: list[pb.FollowedTopic], is_protected: Mapping[str, bool]) -> None:
        said = {one.name: is_protected[one.name] for one in topics if one.name in is_protected}
        response = await self._context.service.follow_topics(
            run=self._context.run, topics=topics, is_protected=said
        )
        problems = response.problems
        for topic in topics:
            if topic.name in problems:
                self._refuse(topic.name, InvalidRequestError(problems[topic.name]))
                self._followed.pop(topic.name, None)
            else:
                self._refuse(topic.name, None)
                self._followed[topic.name], self.has_news = topic, True

    def _refuse(self, name: str, error: AquiferError | None) -> None:
        """Records why a topic cannot follow its source, or that it can."""
        now_s = self._context.clock.monotonic_s()
        if (copy := self.copying.get(name)) is not None:
            copy.following.note(error, now_s)
        elif error is None:
            self._refused.pop(name, None)
        else:
            self._refused.setdefault(name, Failure()).note(error, now_s)

    def _may_recopy(self, copy: TopicCopy, *, is_hurried: bool) -> bool:
        """Whether to start a topic again now.

        The pauses grow, which spares a source whose tombstones always go too soon.

        That deletes the copy, so the source must be able to give back every partition.
        """
        if not (copy.is_outdated and copy.is_replaceable):
            return False
        name, now_s = copy.name, self._context.clock.monotonic_s()
        count, due_s = self._recopies.get(name, (0, -math.inf))
        if now_s < due_s and not is_hurried:
            return False
        self._recopies[name] = (count + 1, now_s + _RECOPIES.delay_s(count + 1))
        logger.warning("linked_topic_outdated", link=self._context.run.name, topic=name)
        return True

    async def _watch_unlisted(self, source: Source, names: Sequence[str], at_ms: int) -> None:
        codes = await source.topic_errors(names)
        for name in names:
            row = self._watched[name]
            # It gets no further record, but those that it had stay missing.
            if codes.get(name) == "unknown_topic_or_partition":
                row.seen_ms, row.problem = at_ms, ""
            else:
                row.problem = (
                    "the source does not describe it; grant the link's user Describe on it"
                )

    async def _watch(
        self, source: Source, topic: SourceTopic, logs: Sequence[SourceLog], at_ms: int
    ) -> None:
        """Compares a promoted topic's source with what was copied. A producer can also create the topic there again."""
        if len(logs) < len(topic.partitions):
            return
        promoted, progress = self.promoted[topic.name], pb.TopicProgress(name=topic.name)
        is_same = topic.topic_id == promoted.source_topic_id
        progress.topic_id, progress.seen_ms = promoted.topic_id, at_ms
        progress.copied_offsets = promoted.copied_offsets
        progress.source_offsets = sum(log.end for log in logs)
        if is_same and not promoted.end_offsets:
            progress.lag = max(0, progress.source_offsets - promoted.copied_offsets)
        else:
            before = self._watched[topic.name]
            known = (before.shared_ends or promoted.end_offsets) if is_same else ()
            if (ends := await _shared_ends(source, known, logs, before.seen_ms)) is None:
                return
            if is_same and ends != list(promoted.end_offsets):
                progress.shared_ends.extend(ends)
            offsets = [range(log.start, log.end) for log in logs]
            progress.lag, progress.left_behind = left_behind(topic.name, ends, offsets)
        self._watched[topic.name] = progress

    def _wanted(self, topic: SourceTopic, configs: LinkedConfigs) -> pb.FollowedTopic:
        epoch = max(0, *(partition.leader_epoch for partition in topic.partitions))
        return pb.FollowedTopic(
            name=topic.name,
            source_topic_id=topic.topic_id,
            partitions=len(topic.partitions),
            leader_epoch=(epoch // _EPOCH_STEP + 1) * _EPOCH_STEP,
            replication_factor=topic.replication_factor,
            configs=configs.against(self._context.overridden),
        )


async def _shared_ends(
    source: Source, ends: Sequence[int], logs: Sequence[SourceLog], seen_ms: int
) -> list[int] | None:
    """Lowers the copied ends of the partitions that have lost their tails since the look at
    `seen_ms`; None if the source refuses.

    A forgotten producer's records take the lost offsets, so the ends alone would not show them.
    Some may be there already.
    """
    fallen = [log for log, end in zip(logs, ends, strict=False) if log.end < end]
    lowered = list(ends)
    asked = [log.partition for log in fallen if seen_ms]
    firsts = await source.offsets_since(asked, seen_ms) if asked else {}
    for log in fallen:
        if isinstance(first := firsts.get(log.partition, -1), AquiferError):
            return None
        lowered[log.partition.number] = log.end if first < 0 else min(first, log.end)
    return lowered
