"""The messages with which a broker follows the coordinator's log of a partition."""

import struct
from collections.abc import Iterable
from functools import lru_cache
from typing import Final, NamedTuple

from aquifer_core.errors import InvalidRequestError
from aquifer_core.journal.entries import Bounds
from aquifer_core.journal.logs import KEY_BYTES, LogKey
from aquifer_core.tuples import from_fields

# Packed, because there is one of each for almost every batch.
_BOUNDS: Final = struct.Struct(">iqqi")
_POSITION: Final = struct.Struct(f">{KEY_BYTES}sqq?{_BOUNDS.size}s")
_UPDATE: Final = struct.Struct(f">{KEY_BYTES}sqqI{_BOUNDS.size}s")
_NO_BOUNDS: Final = _BOUNDS.pack(*Bounds())


class Position(NamedTuple):
    """How far a broker has followed a partition's log.

    Attributes:
        offset: The end offset of the broker's log.
        version: The version of the last update that the broker applied; -1 asks for an update at
            once.
        bounds: The log start that the broker proposes. The broker that tiers the partition adds its
            epoch and the released offset.
    """

    key: LogKey
    offset: int
    version: int = -1
    bounds: Bounds | None = None


class Update(NamedTuple):
    """The entries and bounds that a following broker lacks.

    Attributes:
        version: The version to send in the next position; -1 if more entries follow. Versions have no order.
        entries: They begin with the one that holds the position's offset, and are empty if that offset is released.
    """

    key: LogKey
    version: int
    bounds: Bounds
    end_offset: int
    entries: bytes


def encode_positions(positions: Iterable[Position]) -> bytes:
    """Packs positions into the bytes field of a `FollowLogs` request.

    Every position has the same size. One without bounds has a false flag, and default bounds as
    padding.
    """
    return b"".join(
        [
            _POSITION.pack(
                key,
                offset,
                version,
                bounds is not None,
                _BOUNDS.pack(*bounds) if bounds else _NO_BOUNDS,
            )
            for key, offset, version, bounds in positions
        ]
    )


def decode_positions(data: bytes) -> list[Position]:
    """Unpacks the positions of a `FollowLogs` request; raises `InvalidRequestError` for a wrong size."""
    if len(data) % _POSITION.size:
        raise InvalidRequestError(
            f"positions take {_POSITION.size} bytes each; got {len(data)} bytes"
        )
    make_position = from_fields(Position)
    return [
        make_position((key, offset, version, _bounds(packed_bounds) if has_bounds else None))
        for key, offset, version, has_bounds, packed_bounds in _POSITION.iter_unpack(data)
    ]


def encode_update(
    key: LogKey, version: int, bounds: Bounds, end_offset: int, entries: bytes
) -> bytes:
    """Packs the fields of one `Update`. The results, joined, are those of `encode_updates`."""
    return _UPDATE.pack(key, version, end_offset, len(entries), _BOUNDS.pack(*bounds)) + entries


def encode_updates(updates: Iterable[Update]) -> bytes:
    """Packs updates into the bytes field of a `FollowLogs` response."""
    return b"".join([encode_update(*update) for update in updates])


def decode_updates(data: bytes) -> list[Update]:
    """Unpacks the updates of a `FollowLogs` response, each a fixed header and then its entries."""
    updates, end, make_update = [], 0, from_fields(Update)
    while end < len(data):
        key, version, end_offset, size_bytes, packed_bounds = _UPDATE.unpack_from(data, end)
        start = end + _UPDATE.size
        end = start + size_bytes
        updates.append(
            make_update((key, version, _bounds(packed_bounds), end_offset, data[start:end]))
        )
    return updates


@lru_cache(maxsize=1 << 14)
def _bounds(packed: bytes) -> Bounds:
    """Decodes bounds. The result is cached, because they rarely change."""
    return Bounds._make(_BOUNDS.unpack(packed))
