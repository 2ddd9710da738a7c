"""Applies the limits of groups: their errors, the coordinator's memory, and pauses in long loops."""

import asyncio
from collections.abc import AsyncIterator, Hashable, Iterable
from dataclasses import replace
from typing import Final

from aquifer_core.bounds.bound import Bound
from aquifer_core.bounds.coordination import COORDINATOR_MEMORY, MEMBER_NAME
from kio.schema.errors import ErrorCode

MAX_STORED_ID_LENGTH: Final = 1 << 18
"""A longer id cannot compress enough to fit PostgreSQL's index, so none was ever stored."""

THREAD_FROM_BYTES: Final = 256 << 10
"""Member metadata of this size is parsed or encoded in a thread."""

_SMALL_GROUP_BYTES: Final = 256 << 10
_ITEMS_PER_TURN: Final = 200


class GroupError(Exception):
    """A group request failed with a Kafka error code."""

    def __init__(self, code: ErrorCode, message: str) -> None:
        super().__init__(message)
        self.kafka_error_code: Final = code


class GroupLimitError(GroupError):
    """A group request is past a limit, which the message names."""


def check(bound: Bound, amount: int, code: ErrorCode = ErrorCode.group_max_size_reached) -> None:
    """Raises `GroupLimitError` if the amount is past the limit."""
    if amount > bound.most:
        raise GroupLimitError(code, bound.refusal(amount).message)


def check_names(*names: str | None) -> None:
    """Raises `GroupLimitError` if one of a member's names is too long."""
    for name in filter(None, names):
        check(MEMBER_NAME, len(name.encode()), ErrorCode.invalid_request)


class GroupMemory:
    """The estimated memory of a coordinator's groups. Only growth is refused, so stored groups always load.

    The last quarter is kept for small groups, so that a few large ones cannot lock all others out.
    """

    def __init__(self) -> None:
        self.bound = COORDINATOR_MEMORY
        self.used_bytes = 0
        self._sizes: dict[Hashable, int] = {}

    def check(self, size_bytes: int, growth_bytes: int) -> None:
        """Raises `GroupLimitError` if there is no room for a group of this size to grow."""
        if growth_bytes > 0:
            bound = self.bound
            if size_bytes + growth_bytes > _SMALL_GROUP_BYTES:
                bound = replace(bound, most=bound.most * 3 // 4)
            check(bound, self.used_bytes + growth_bytes)

    def record(self, owner: Hashable, size_bytes: int) -> None:
        """Notes a group's current size; 0 forgets it."""
        self.used_bytes += size_bytes - self._sizes.pop(owner, 0)
        if size_bytes:
            self._sizes[owner] = size_bytes


def empty_group_bytes(group_id: str) -> int:
    """The memory of a group without members."""
    return 1_000 + len(group_id.encode())


async def in_turns[T](items: Iterable[T]) -> AsyncIterator[T]:
    """Yields the items, with pauses in which the broker serves other requests."""
    for number, item in enumerate(items, 1):
        yield item
        if number % _ITEMS_PER_TURN == 0:
            await asyncio.sleep(0)
