"""How long work reports its progress without knowing who shows it."""

from collections.abc import Callable
from typing import Protocol

Advance = Callable[[int], None]
"""Adds to the amount that is done."""


class Progress(Protocol):
    """Receives each stage of some work."""

    def __call__(self, description: str, total: int | None, /) -> Advance:
        """Begins a stage; `total` is None if unknown."""


def unobserved(_description: str, _total: int | None, /) -> Advance:
    """The `Progress` of work that nobody watches."""
    return lambda _: None
