"""Lets a caller limit and pace the work that depends on a batch's content."""

from collections.abc import Iterable
from typing import Final

__all__ = ["UNMETERED", "WorkMeter"]


class WorkMeter:
    """Receives notice of work as it comes up, and may raise to end it. This base class allows everything."""

    __slots__ = ()

    def add_headers(self, count: int, records: int = 1) -> None:
        """Notes that a number of records have `count` headers each."""

    def add_block(self) -> None:
        """Notes that a snappy block or gzip member is about to be decompressed."""

    def needs_renumbering(self, records: int) -> None:
        """Notes that a batch of that many records has a wrong offset delta."""

    def paced[T](self, records: Iterable[T]) -> Iterable[T]:
        """Wraps the items of a loop that may be long, so that a subclass can pause or end it."""
        return records


UNMETERED: Final = WorkMeter()
