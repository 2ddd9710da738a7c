"""A point in the history of the metadata database.

A process that keeps one can prove that the database has lost commits.
"""

import hashlib
import re
from dataclasses import dataclass
from typing import Final, Self

POSITION_HEADER: Final = "aquifer-database-position"
"""Carries the newest position that the caller has seen in a request, and one that covers the
response in its trailers.
"""

RECOVERY_HEADER: Final = "aquifer-recovery"
"""Marks the requests of `aquifer status` and the rebuild, which are served even from a database
that has lost commits.
"""

REBUILD_REMEDY: Final = (
    "stop all brokers and run `aquifer metadata rebuild` (docs/operate/recovery.md)"
)

_TEXT: Final = re.compile(r"(0\d{17})-([0-9a-f]{16})-([0-9a-f]{16})", re.ASCII)


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class DatabasePosition:
    """Names a commit. A database that has it has every commit before it.

    Attributes:
        number: Increases along a history; normally PostgreSQL's clock in microseconds.
        writer: The process that committed it, as 16 hex digits. A database that went back may reach
            the number again, but not through this writer.
        cluster: The hash of the cluster id that `cluster_digest` returns.
    """

    number: int
    writer: str
    cluster: str

    @classmethod
    def parse(cls, text: str) -> Self | None:
        """Inverse of `str`; None for any other text."""
        found = _TEXT.fullmatch(text)
        return cls(number=int(found[1]), writer=found[2], cluster=found[3]) if found else None

    def __str__(self) -> str:
        """Formats the position as 52 characters, which sort as the positions do."""
        return f"{self.number:018d}-{self.writer}-{self.cluster}"


def cluster_digest(cluster_id: str) -> str:
    """Hashes a cluster id, which may be any text, to 16 hex digits."""
    return hashlib.sha256(cluster_id.encode()).hexdigest()[:16]
