"""Values shared by the components that take part in recovery from a lost database."""

from collections.abc import AsyncIterable, Iterator
from dataclasses import dataclass
from typing import Final, Protocol

from aquifer_core.errors import InvalidRequestError

EXPIRATION_PAUSED: Final = "aquifer.expiration.paused"
"""Topic config that suspends retention by time and size."""

RESTORE_VERSION_GAP: Final = 2**32
"""A restore raises the cluster metadata version by at least this much, which is how running brokers detect it."""

EPOCH_GAP: Final = 100_000
"""Added to the highest epoch found, to skip epochs that clients saw but no surviving copy records."""

AWAITED_JOURNAL: Final = -1
"""Stands for the rebuild of the journal in the list of brokers that a recovery awaits."""

JOURNAL_PENDING: Final = (
    "the journal is not restored yet; wait for `aquifer metadata rebuild --apply`, or repeat it"
)

MAX_MANIFEST_BYTES: Final = 64 * 1024**2
_PART_BYTES: Final = 256 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalLog:
    """A partition directory on a broker.

    Attributes:
        topic_id: Empty if `partition.metadata` is unreadable.
        leader_epoch: Highest epoch in the log's checkpoint, or -1.
        start_offset: First local offset.
        modified_ms: Newest modification time of its segment files, or 0.
        empty: It has never held a record.
        diskless: It refers to WAL files.
        active_base_offset: The first offset of its last segment, and so a lower bound of its end; 0 if unknown.
    """

    topic: str
    topic_id: str
    partition: int
    leader_epoch: int = -1
    start_offset: int = 0
    modified_ms: int = 0
    empty: bool = False
    diskless: bool = False
    active_base_offset: int = 0


class _Part(Protocol):
    @property
    def data(self) -> bytes: ...


def split_manifest(data: bytes) -> Iterator[bytes]:
    """Splits a cluster manifest into parts that fit a message."""
    return (data[start : start + _PART_BYTES] for start in range(0, len(data), _PART_BYTES))


async def join_manifest[P: _Part](parts: AsyncIterable[P]) -> tuple[P | None, bytes]:
    """Returns the first message of a stream, if any, and the data of all its messages.

    Raises:
        InvalidRequestError: The manifest exceeds `MAX_MANIFEST_BYTES`.
    """
    first: P | None = None
    data = bytearray()
    async for part in parts:
        first = part if first is None else first
        data += part.data
        if len(data) > MAX_MANIFEST_BYTES:
            raise InvalidRequestError(
                f"the cluster manifest exceeds {MAX_MANIFEST_BYTES} bytes; delete unused consumer groups"
            )
    return first, bytes(data)
