"""Creates the named tuples that are needed for every batch."""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any


def from_fields[T: tuple[Any, ...]](kind: type[T]) -> Callable[[Iterable[Any]], T]:
    """Returns a constructor that takes all fields in order.

    It checks nothing, and takes a third of the time of `kind(...)`.
    """
    return partial(tuple.__new__, kind)
