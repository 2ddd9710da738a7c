"""Lets a caller limit and pace the work that depends on a batch's content."""

from collections.abc import Iterable
from typing import Final, TypeVar

__all__ = ["UNMETERED", "WorkMeter"]

_T = TypeVar("_T")


class WorkMeter:
    """Is told of work as it comes up, and may raise to end it. This class allows everything."""

    __slots__ = ()

    def add_headers(self, count: int, records: int = 1) -> None:
        """Some records have `count` headers each."""

    def add_block(self) -> None:
        """A snappy block or gzip member follows."""

    def needs_renumbering(self, records: int) -> None:
        """A batch of that many records has a wrong offset delta."""

    def paced(self, records: Iterable[_T]) -> Iterable[_T]:
        """The same items, for a loop that may be long."""
        return records


UNMETERED: Final = WorkMeter()
