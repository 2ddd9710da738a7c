"""Assigns group coordinators by rendezvous hashing over the live brokers."""

import hashlib
from collections.abc import Iterable


def coordinator_of(key: str, broker_ids: Iterable[int]) -> int | None:
    """The broker for a group, or None if there is no broker. When one broker leaves, only its groups move."""
    return max(broker_ids, key=lambda broker_id: _weight(key, broker_id), default=None)


def _weight(key: str, broker_id: int) -> bytes:
    return hashlib.blake2b(f"{broker_id}/{key}".encode(), digest_size=8).digest()
