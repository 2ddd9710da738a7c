"""Keeps a link's topics in step with the topics of its source cluster.

A *copy* is a linked topic or partition in this cluster. It *follows* the source by getting the
source's configs and partition count. A *look* is one reading of the source. After a topic's
promotion, the link *watches* the topic at the source for records that were left behind there.
"""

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
_TOPIC_WEIGHT: Final = 20
"""A topic counts as this many further partitions toward `_PARTITIONS_PER_REQUEST`."""
_LISTING_S: Final = 0.0005
"""The pause between two listings of all the source's topics grows by this for each of their partitions."""
_MAX_TEXT_CHARS: Final = 256 << 10
"""After this many characters, a report shortens its topics' texts further, so that it fits a message."""
_PROBLEM_CHARS: Final = 400
_SHORT_TEXT_CHARS: Final = 50
_RECOPIES: Final = Backoff.between(1.0, 600.0)


class Topics:
    """The topics of a link.

    Attributes:
        copying: The topics that are being copied, by name.
        sealed: The ids of the topics that a promotion has sealed, and that are not writable yet.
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
        # By topic id: the rows of the report in the database, from which new copies start.
        self._stored_progress: dict[str, pb.TopicProgress] = {}
        # By name: the report's row of each promoted topic.
        self._watched: dict[str, pb.TopicProgress] = {}
        # By name: what the metadata service last accepted for a topic, which is not sent again.
        self._last_sent: dict[str, pb.FollowedTopic] = {}
        # The source's topics whose copy could not be created.
        self._refused: dict[str, Failure] = {}
        # By name: how often a topic was copied anew, and when that may happen again.
        self._recopies: dict[str, tuple[int, float]] = {}
        # Whether the next listing of all the source's topics retries those in `_refused`.
        self._may_retry = False
        # When the next listing is due, and the topic patterns with which the last one was made.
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
        """Replaces the copying, sealed and promoted topics with those that the database has.

        A copy whose topic id is unchanged keeps its state in memory. If a copy has gone or was
        replaced, its partitions get `is_held`, which stops them from uploading further segments.
        """
        self._stored_progress |= {progress.topic_id: progress for progress in state.report.topics}
        previous, self.copying = self.copying, {}
        for topic in state.topics:
            copy = previous.get(topic.name)
            if topic.sealed:
                continue
            if copy is None or copy.topic_id != topic.topic_id:
                # A copy that replaces an outdated one continues its count of such restarts.
                restarts = copy.restarts + 1 if copy and copy.is_outdated else 0
                copy = TopicCopy(
                    self._context, topic, self._stored_progress.pop(topic.topic_id, None)
                )
                copy.restarts += restarts
            copy.grow(topic.partitions)
            copy.is_protected = topic.is_protected if topic.HasField("is_protected") else None
            self.copying[topic.name] = copy
            self._refused.pop(topic.name, None)
        for name, old_copy in previous.items():
            if self.copying.get(name) is not old_copy:
                self._last_sent.pop(name, None)
                for partition in old_copy.partitions:
                    partition.is_held = True
        self.sealed = [topic.topic_id for topic in state.topics if topic.sealed]
        self.promoted = {row.name: row for row in state.promoted if row.name not in self.copying}
        # A promoted topic keeps its row of the report, or else gets the stored row or an empty one.
        self._watched = {
            name: self._watched.get(name)
            or self._stored_progress.pop(row.topic_id, None)
            or pb.TopicProgress(name=name, topic_id=row.topic_id)
            for name, row in self.promoted.items()
        }

    async def refresh_copies(self) -> None:
        """Reads the start and end offsets of the copied partitions that are new or stale.

        A partition is stale if something else, such as a rebuild, has changed it in the database.
        """
        if not self.copying:
            return
        ranges = self._context.ranges
        changed = await ranges.changed()  # None means that any partition may have changed.
        changed_keys = None if changed is None else set(changed)
        partitions = [copy for topic in self.copying.values() for copy in topic.partitions]
        for copy in partitions:
            if changed_keys is None or (copy.where.topic_id, copy.where.partition) in changed_keys:
                copy.is_stale = True
        # A busy partition is being copied, with bounds that may be from before the change. It stays
        # stale, and a later call reads it.
        to_read = [copy for copy in partitions if copy.is_stale and not copy.is_busy]
        extents = await ranges.of([copy.where for copy in to_read])
        for copy in to_read:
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
        """Reads the source's topics and offsets, and brings the link's topics up to date.

        It has the metadata service create, change or replace copies, gives each copy the source's
        offsets, and watches the promoted topics.

        Args:
            hurried: The names of the topics that are about to be promoted.
            is_forced: The promotion is forced. It would not wait for a new copy, so no `hurried`
                topic is replaced.
            only_hurried: Read only the `hurried` topics.
            with_configs: Read the configs of existing copies again, and retry the topics that could
                not be created.
        """
        at_ms = self._context.clock.now_ms()
        now_s, patterns = self._context.clock.monotonic_s(), self._context.patterns
        # Listing all of the source's topics finds new ones, but is costly. Between two listings,
        # only the topics that the link knows are read.
        is_listing_due = now_s >= self._listing_due_s or patterns is not self._listed_for
        lists_all = is_listing_due and not only_hurried
        known = hurried if only_hurried else [*self.copying, *self.promoted]
        found = await source.topics(None if lists_all else known)
        copies = [
            copy for name, copy in self.copying.items() if not only_hurried or name in hurried
        ]
        for copy in copies:
            copy.find(found.get(copy.name))  # Sets `copy.source`, the topic at the source.
        new: list[SourceTopic] = []
        self._may_retry |= with_configs
        if not only_hurried:
            self.source_partitions = sum(
                len(found[name].partitions) for name in known if name in found
            )
        if lists_all:
            self.at_source = {name for name, topic in found.items() if not topic.is_internal}
            self.at_source.discard(DEFAULT_NAME)  # The topic with the segments' metadata.
            new = self._topics_to_create(found, retry=self._may_retry)
            self._may_retry = False
        outdated = self._copies_to_replace(copies, hurried, is_forced=is_forced)
        is_protected = await self._record_protection(
            source, copies, new, anyway=bool(hurried) and with_configs
        )
        await self._follow(source, copies, new, outdated, is_protected, with_configs=with_configs)
        if lists_all:
            pause_s = sum(len(topic.partitions) for topic in found.values()) * _LISTING_S
            self._listing_due_s, self._listed_for = now_s + pause_s, patterns
        promoted = [name for name in self.promoted if not only_hurried or name in hurried]
        await self._read_offsets(source, copies, promoted, found, at_ms)

    def _copies_to_replace(
        self, copies: Collection[TopicCopy], hurried: Collection[str], *, is_forced: bool
    ) -> set[str]:
        """Chooses the outdated copies to replace with empty ones now, and returns their names.

        `hurried` names the topics that are about to be promoted. A forced promotion would not wait
        for a new copy, so its topics are not replaced.
        """
        names: set[str] = set()
        for copy in copies:
            is_hurried = copy.name in hurried
            if is_forced and is_hurried:
                continue
            if self._may_recopy(copy, is_hurried=is_hurried):
                names.add(copy.name)
        return names

    async def _read_offsets(
        self,
        source: Source,
        copies: Collection[TopicCopy],
        promoted: Sequence[str],
        found: Mapping[str, SourceTopic],
        at_ms: int,
    ) -> None:
        """Reads the source's offsets, gives them to the `copies`, and watches the `promoted` topics.

        `found` has the topics that the source has described, by name. `at_ms` is when the look
        began.
        """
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
        """Returns a row of the link's report for each copying, promoted or refused topic.

        Once the rows' texts exceed `_MAX_TEXT_CHARS`, those of the remaining rows are cut short.
        """
        now_s = self._context.clock.monotonic_s()
        refused = (
            pb.TopicProgress(name=name, problem=shortened(cause, _PROBLEM_CHARS))
            for name, failure in self._refused.items()
            if (cause := failure.lasting(now_s))
        )
        rows = [
            *(copy.progress() for copy in self.copying.values()),
            *self._watched.values(),
            *refused,
        ]
        chars_left = _MAX_TEXT_CHARS
        for row in rows:
            chars_left -= len(row.problem) + len(row.blocker) + len(row.left_behind)
            if chars_left < 0:
                row.problem = shortened(row.problem, _SHORT_TEXT_CHARS)
                row.blocker = shortened(row.blocker, _SHORT_TEXT_CHARS)
                row.left_behind = shortened(row.left_behind, _SHORT_TEXT_CHARS)
        return rows

    def notes(self) -> list[str]:
        """Returns the report's notes on the topic configs and reserved topics that are not copied."""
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

    def _topics_to_create(
        self, found: Mapping[str, SourceTopic], *, retry: bool
    ) -> list[SourceTopic]:
        """Returns the source's linked topics that have no copy yet, up to the limit of a link.

        The first topic beyond the limit is recorded as refused. A topic that was refused earlier is
        returned only with `retry`.
        """
        without_copy = self.at_source.difference(self.copying, self.promoted)
        new = [found[name] for name in sorted(without_copy) if self.is_linked(name)]
        free_slots = max(0, LINK_TOPICS.most - len(self.copying) - len(self.promoted))
        within_limit, beyond_limit = new[:free_slots], new[free_slots:]
        # Earlier refusals are kept only for the topics within the limit, and the first beyond it.
        names = {topic.name for topic in within_limit + beyond_limit[:1]}
        self._refused = {name: failure for name, failure in self._refused.items() if name in names}
        if beyond_limit:
            too_many = LINK_TOPICS.refusal(LINK_TOPICS.most + len(beyond_limit))
            self._note_outcome(beyond_limit[0].name, too_many)
        return [topic for topic in within_limit if retry or topic.name not in self._refused]

    async def _record_protection(
        self,
        source: Source,
        copies: Collection[TopicCopy],
        new: Collection[SourceTopic],
        *,
        anyway: bool,
    ) -> dict[str, bool]:
        """Finds out which topics the source protects with ACLs, and stores changes for `copies`.

        A topic's protection must be stored before more of its records are fetched. A copy never
        loses its protection, so only unprotected copies and the `new` topics are checked. The
        source's ACLs are listed with pauses. `anyway` skips the pause, and so does a topic whose
        protection is still unknown.

        Returns:
            Whether each checked topic is protected, by name.
        """
        unprotected = [copy for copy in copies if not copy.is_protected]
        has_unknown = bool(new) or any(copy.is_protected is None for copy in unprotected)
        is_protected_by_name = await self._protection.read(
            source,
            [copy.name for copy in unprotected] + [topic.name for topic in new],
            anyway=anyway or has_unknown,
        )
        changed = [
            copy
            for copy in unprotected
            if is_news(copy.is_protected, is_protected_by_name.get(copy.name))
        ]
        if changed:
            updates = {copy.name: is_protected_by_name[copy.name] for copy in changed}
            await self._context.service.follow_topics(run=self._context.run, is_protected=updates)
            for copy in changed:
                copy.is_protected = updates[copy.name]
        return is_protected_by_name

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
        """Has the metadata service create the `new` topics, and update the `copies` that differ.

        Args:
            outdated: The names of the copies to replace with empty ones.
            is_protected: By name, whether ACLs protect a topic at the source.
            with_configs: Read the configs of all copies, and not only of those that have none yet.
        """
        present = [(copy, copy.source) for copy in copies if copy.source is not None]
        to_read = [copy.name for copy, _ in present if with_configs or copy.configs is None]
        # By name: a topic's configs, or the error of reading them.
        configs = await source.configs([*to_read, *(topic.name for topic in new)])
        to_send = []
        for topic in new:
            if not topic.topic_id:
                cause = "the source gives it no id; raise the source's inter.broker.protocol.version to 3.1 or later"
                cause += f"; {OTHER_WAY}"
                self._note_outcome(topic.name, InvalidRequestError(cause))
            elif isinstance(result := configs.get(topic.name), LinkedConfigs):
                to_send.append(self._followed_topic(topic, result))
            else:
                self._note_outcome(
                    topic.name, result or UnavailableError("the source omits its configs")
                )
        for copy, topic in present:
            just_read = configs.get(copy.name)
            if isinstance(just_read, AquiferError):
                self._note_outcome(copy.name, just_read)
                self._last_sent.pop(copy.name, None)
                continue
            if copy.following.cause and not just_read:
                continue  # The last update failed, and is retried only with newly read configs.
            latest = just_read or copy.configs
            if latest is None:
                continue
            followed = self._followed_topic(topic, latest)
            copy.configs = latest
            if copy.name in outdated:
                followed.outdated_topic_id = copy.topic_id
            if followed != self._last_sent.get(copy.name):
                to_send.append(followed)
        await self._send_all(to_send, is_protected)

    async def _send_all(
        self, unsent: list[pb.FollowedTopic], is_protected: Mapping[str, bool]
    ) -> None:
        """Sends topics to the metadata service in requests of bounded size, emptying the list."""
        while unsent:
            count = partitions = 0
            while count < len(unsent) and partitions < _PARTITIONS_PER_REQUEST:
                partitions += _TOPIC_WEIGHT + unsent[count].partitions
                count += 1
            await self._send(unsent[:count], is_protected)
            del unsent[:count]

    async def _send(self, topics: list[pb.FollowedTopic], is_protected: Mapping[str, bool]) -> None:
        """Has the metadata service create or update copies, and records each topic's outcome."""
        protection = {
            sent.name: is_protected[sent.name] for sent in topics if sent.name in is_protected
        }
        response = await self._context.service.follow_topics(
            run=self._context.run, topics=topics, is_protected=protection
        )
        problems = response.problems
        for topic in topics:
            if topic.name in problems:
                self._note_outcome(topic.name, InvalidRequestError(problems[topic.name]))
                self._last_sent.pop(topic.name, None)
            else:
                self._note_outcome(topic.name, None)
                self._last_sent[topic.name] = topic
                self.has_news = True

    def _note_outcome(self, name: str, error: AquiferError | None) -> None:
        """Records why a topic's copy could not be created or updated. None records a success."""
        now_s = self._context.clock.monotonic_s()
        if (copy := self.copying.get(name)) is not None:
            copy.following.note(error, now_s)
        elif error is None:
            self._refused.pop(name, None)
        else:
            self._refused.setdefault(name, Failure()).note(error, now_s)

    def _may_recopy(self, copy: TopicCopy, *, is_hurried: bool) -> bool:
        """Decides whether to replace an outdated copy with an empty one now, and records a yes.

        A copy is outdated if the source removed a tombstone before it was copied. Replacing deletes
        the copy's records, so the source must be able to supply every partition again.

        Some sources always remove tombstones too soon. So that they are not copied over and over,
        the pause between replacements grows. A topic about to be promoted (`is_hurried`) skips it.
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
        """Updates the report's rows of promoted topics that the source has not described.

        Such a topic was either deleted at the source, or is hidden from the link's user.
        """
        codes = await source.topic_errors(names)
        for name in names:
            row = self._watched[name]
            # A deleted topic can get no more records, so the row counts as current. It keeps its
            # count of the records that were left behind.
            if codes.get(name) == "unknown_topic_or_partition":
                row.seen_ms, row.problem = at_ms, ""
            else:
                row.problem = (
                    "the source does not describe it; grant the link's user Describe on it"
                )

    async def _watch(
        self, source: Source, topic: SourceTopic, logs: Sequence[SourceLog], at_ms: int
    ) -> None:
        """Updates a promoted topic's row in the report with the records that only the source has.

        The row stays as it is unless `logs` has every partition. If a producer has created the
        topic at the source again, it has another id, and all its records count as left behind.
        """
        if len(logs) < len(topic.partitions):
            return
        promoted, progress = self.promoted[topic.name], pb.TopicProgress(name=topic.name)
        is_same_topic = topic.topic_id == promoted.source_topic_id
        progress.topic_id, progress.seen_ms = promoted.topic_id, at_ms
        progress.copied_offsets = promoted.copied_offsets
        progress.source_offsets = sum(log.end for log in logs)
        if is_same_topic and not promoted.end_offsets:
            # The promotion has recorded only the sum of the end offsets, so compare the sums.
            progress.lag = max(0, progress.source_offsets - promoted.copied_offsets)
        else:
            previous = self._watched[topic.name]
            # A partition's shared end is the offset up to which both sides have the same records.
            # It is the end at the promotion, unless the source has since lost copied records.
            known_ends = (previous.shared_ends or promoted.end_offsets) if is_same_topic else ()
            ends = await _shared_ends(source, known_ends, logs, previous.seen_ms)
            if ends is None:  # The source has refused to list an offset.
                return
            if is_same_topic and ends != list(promoted.end_offsets):
                progress.shared_ends.extend(ends)
            offsets = [range(log.start, log.end) for log in logs]
            progress.lag, progress.left_behind = left_behind(topic.name, ends, offsets)
        self._watched[topic.name] = progress

    def _followed_topic(self, topic: SourceTopic, configs: LinkedConfigs) -> pb.FollowedTopic:
        """Describes a source topic for the metadata service, with a leader epoch above the source's."""
        epoch = max(0, *(partition.leader_epoch for partition in topic.partitions))
        # The epoch is rounded up in large steps, so that an election at the source changes nothing.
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
    """Returns, for each partition, the offset up to which the source still has the copied records.

    `ends` has those offsets as of the previous look, at `seen_ms`. An offset is lowered if the
    source's log has since been truncated below it.

    A producer that still runs may already have reused some of the lost offsets. For example, a log
    was copied up to 100, was truncated to 90, and has grown to 95. The result is then 90, the
    offset of the first record since `seen_ms`. Without such a record, it is the log's end.

    Returns None if the source refuses to list an offset.
    """
    fallen = [log for log, end in zip(logs, ends, strict=False) if log.end < end]
    lowered = list(ends)
    asked = [log.partition for log in fallen] if seen_ms else []  # 0 means no previous look.
    first_new_offsets = await source.offsets_since(asked, seen_ms) if asked else {}
    for log in fallen:
        first_new = first_new_offsets.get(log.partition, -1)  # -1 means no record since `seen_ms`.
        if isinstance(first_new, AquiferError):
            return None
        lowered[log.partition.number] = log.end if first_new < 0 else min(first_new, log.end)
    return lowered
