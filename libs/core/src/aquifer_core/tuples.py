"""Creates the named tuples that are needed for every batch."""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, TypeVar

_T = TypeVar("_T", bound=tuple[Any, ...])


def from_fields(kind: type[_T]) -> Callable[[Iterable[Any]], _T]:
    """Returns a constructor that takes all fields in order. It checks nothing, and takes a third of the time of `kind(...)`."""
    return partial(tuple.__new__, kind)
