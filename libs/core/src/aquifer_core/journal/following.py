"""How a broker keeps its copy of a partition in step with the coordinator."""

from typing import NamedTuple

from aquifer_core.journal.entries import Bounds
from aquifer_core.journal.logs import LogKey


class Position(NamedTuple):
    """Where a copy stands.

    Attributes:
        offset: Its end.
        version: Of the last update that it applied; -1 asks for one at once.
        bounds: Only from the home, whose proposals they are.
    """

    key: LogKey
    offset: int
    version: int = -1
    bounds: Bounds | None = None


class Update(NamedTuple):
    """What a copy lacks.

    Attributes:
        version: -1 if more entries follow.
        entries: From the one that holds the copy's offset; none if that is released.
    """

    key: LogKey
    version: int
    bounds: Bounds
    end_offset: int
    entries: bytes
