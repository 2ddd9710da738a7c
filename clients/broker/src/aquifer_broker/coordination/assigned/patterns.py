"""Resolves regex subscriptions to topic names, without holding the event loop for long."""

import asyncio
import time
from collections.abc import Iterable
from typing import Final
from weakref import WeakValueDictionary

from aquifer_core.bounds.coordination import REGEX_MATCHING
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.ids import KafkaUuid
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.view import ClusterChange, ClusterView
from aquifer_broker.coordination.limits import check
from aquifer_broker.coordination.regex import checked_regex, compiled_regex

_INVALID: Final = ErrorCode.invalid_regular_expression
_TURN_S: Final = 0.005


class Pattern:
    """A regex and the topic names that it matches.

    Attributes:
        matches: The matching names among `tested`; None until the regex is first resolved.
        tested: The topic names that existed when it was last resolved.
    """

    def __init__(self, regex: str) -> None:
        self.regex: Final = regex
        self.matches: frozenset[str] | None = None
        self.tested: frozenset[str] | None = None
        self.lock = asyncio.Lock()


class TopicPatterns:
    """Matches regexes against topic names, once for each topic.

    Groups share a pattern for as long as one of them holds it.

    Attributes:
        version: Changes when a topic is created, deleted or extended.
    """

    def __init__(self, view: ClusterView) -> None:
        self.version = 0
        self._view = view
        self._partition_counts = dict(map(_shape, view.topics.values()))  # By topic id.
        # The names of all topics. None after a change of topics, until `resolve` lists them again.
        self._names: frozenset[str] | None = None
        self._patterns: WeakValueDictionary[str, Pattern] = WeakValueDictionary()
        self._turn = asyncio.Lock()  # Only one regex at a time is matched.
        view.on_change(self._note_change)

    def pattern(self, regex: str) -> Pattern:
        """The pattern of a regex, which may not be resolved yet."""
        return self._patterns.get(regex) or self._patterns.setdefault(regex, Pattern(regex))

    def is_current(self, pattern: Pattern) -> bool:
        """Whether `resolve` has nothing to do."""
        return self._names is not None and pattern.tested is self._names

    async def resolve(self, pattern: Pattern, *, is_stored: bool) -> None:
        """Updates a pattern's matches, and tests only the topic names that are new since the last time.

        The limits on a regex are checked the first time, unless a stored member already has it
        (`is_stored`).

        Raises:
            GroupError: The regex is invalid or past a limit.
        """
        async with pattern.lock:
            if self.is_current(pattern):
                return
            if self._names is None:
                self._names = frozenset(self._view.topics)
            names, old_matches = self._names, pattern.matches or frozenset()
            checks_limits = pattern.matches is None and not is_stored
            untested_names = names - (pattern.tested or set())
            new_matches = await self._match(pattern.regex, untested_names, checks_limits)
            matches = (old_matches & names) | new_matches  # Deleted topics drop out.
            if matches != pattern.matches:
                pattern.matches = matches
            pattern.tested = names

    async def _match(self, regex: str, names: Iterable[str], checks_limits: bool) -> set[str]:
        """Returns the names that `regex` matches.

        It works in turns of about `_TURN_S`, and only one regex has a turn at a time. After a full
        turn, it sleeps for as long, to leave the event loop to other tasks. With `checks_limits`,
        the regex and its total time must be within their limits.
        """
        pending, matching, used_s = list(names), set[str](), 0.0
        while True:
            async with self._turn:
                started_s = time.thread_time()
                try:
                    compiled = checked_regex(regex) if checks_limits else compiled_regex(regex)
                    fullmatch = compiled.fullmatch
                    while pending:
                        if fullmatch(name := pending.pop()):
                            matching.add(name)
                        if time.thread_time() - started_s > _TURN_S:
                            break
                finally:
                    turn_s = time.thread_time() - started_s
                    await asyncio.sleep(turn_s if turn_s > _TURN_S else 0)
            if not pending:
                return matching
            used_s += turn_s
            if checks_limits:
                check(REGEX_MATCHING, int(used_s * 1000), _INVALID)

    def _note_change(self, change: ClusterChange) -> None:
        """Raises `version` and drops the cached names if a topic was created, deleted or extended."""
        for topic in change.deleted_topics:
            self._partition_counts.pop(topic.topic_id, None)
        partition_counts = dict(map(_shape, change.topics))
        are_counts_known = partition_counts.items() <= self._partition_counts.items()
        if change.deleted_topics or not are_counts_known:
            self._partition_counts |= partition_counts
            self._names = None
            self.version += 1


def _shape(topic: TopicInfo) -> tuple[KafkaUuid, int]:
    return topic.topic_id, len(topic.partitions)
