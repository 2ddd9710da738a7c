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
    """A regex with its matches among the names in `tested`; `matches` is None until it was first resolved."""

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
        self._shapes = dict(map(_shape, view.topics.values()))
        self._names: frozenset[str] | None = None
        self._patterns: WeakValueDictionary[str, Pattern] = WeakValueDictionary()
        self._turn = asyncio.Lock()
        view.on_change(self._note_change)

    def pattern(self, regex: str) -> Pattern:
        """The pattern of a regex, which may not be resolved yet."""
        return self._patterns.get(regex) or self._patterns.setdefault(regex, Pattern(regex))

    def is_current(self, pattern: Pattern) -> bool:
        """Whether `resolve` has nothing to do."""
        return self._names is not None and pattern.tested is self._names

    async def resolve(self, pattern: Pattern, *, is_stored: bool) -> None:
        """Brings the matches up to date. The limits apply unless a stored member has the regex.

        Raises:
            GroupError: The regex is invalid or past a limit.
        """
        async with pattern.lock:
            if self.is_current(pattern):
                return
            if self._names is None:
                self._names = frozenset(self._view.topics)
            names, known = self._names, pattern.matches or frozenset()
            is_new = pattern.matches is None and not is_stored
            new_matches = await self._match(
                pattern.regex, names - (pattern.tested or set()), is_new
            )
            if (matches := (known & names) | new_matches) != pattern.matches:
                pattern.matches = matches
            pattern.tested = names

    async def _match(self, regex: str, names: Iterable[str], is_new: bool) -> set[str]:
        """Returns the matching names.

        It works in short turns, one at a time, and after a full turn leaves the loop to others for
        as long.
        """
        pending, matching, used_s = list(names), set[str](), 0.0
        while True:
            async with self._turn:
                started_s = time.thread_time()
                try:
                    matches = (checked_regex if is_new else compiled_regex)(regex).fullmatch
                    while pending:
                        if matches(name := pending.pop()):
                            matching.add(name)
                        if time.thread_time() - started_s > _TURN_S:
                            break
                finally:
                    turn_s = time.thread_time() - started_s
                    await asyncio.sleep(turn_s if turn_s > _TURN_S else 0)
            if not pending:
                return matching
            used_s += turn_s
            if is_new:
                check(REGEX_MATCHING, int(used_s * 1000), _INVALID)

    def _note_change(self, change: ClusterChange) -> None:
        for topic in change.deleted_topics:
            self._shapes.pop(topic.topic_id, None)
        changed = dict(map(_shape, change.topics))
        if change.deleted_topics or not changed.items() <= self._shapes.items():
            self._shapes |= changed
            self._names = None
            self.version += 1


def _shape(topic: TopicInfo) -> tuple[KafkaUuid, int]:
    return topic.topic_id, len(topic.partitions)
