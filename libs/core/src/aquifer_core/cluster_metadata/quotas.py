"""Client quotas of the Kafka listeners (KIP-13, KIP-55, KIP-546)."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol

from aquifer_core.bounds.access import ACCESS_NAME
from aquifer_core.errors import InvalidRequestError

PRODUCER_BYTE_RATE: Final = "producer_byte_rate"
CONSUMER_BYTE_RATE: Final = "consumer_byte_rate"
QUOTA_TYPES: Final = (PRODUCER_BYTE_RATE, CONSUMER_BYTE_RATE)
DEFAULT: Final = ""
"""Stands in for a name, and means every user, or every client id, without a quota of its own."""

_MAX_RATE: Final = 2.0**63


class QuotaKey(NamedTuple):
    """Identifies a quota. `user` and `client_id` are a name, `DEFAULT`, or None if the quota does not depend on it."""

    quota_type: str
    user: str | None
    client_id: str | None

    def validate(self, bytes_per_s: float | None) -> None:
        """Raises `InvalidRequestError` unless this key and the new rate for it are valid.

        A rate of None is valid, and asks for the removal of the quota.
        """
        if self.quota_type not in QUOTA_TYPES:
            raise InvalidRequestError(
                f"quota type {self.quota_type[:100]!r} is not supported; use {' or '.join(QUOTA_TYPES)}"
            )
        if self.user is None and self.client_id is None:
            raise InvalidRequestError("a quota needs a user, a client id or both")
        for name in (self.user or "", self.client_id or ""):
            ACCESS_NAME.check(len(name.encode()))
            if "\0" in name:
                raise InvalidRequestError("a name in a quota must not contain NUL")
        if bytes_per_s is None:
            return
        is_valid_rate = 1 <= bytes_per_s <= _MAX_RATE and bytes_per_s % 1 == 0
        if not is_valid_rate:
            raise InvalidRequestError(
                f"{self.quota_type} must be a whole number of bytes per second, from 1 to 2^63"
            )


QuotaChanges = Mapping[QuotaKey, float | None]
"""New rates in bytes per second; None removes a quota."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QuotaState:
    """All stored quotas, in bytes per second. Equal versions mean equal quotas, even across a restore."""

    version: int
    quotas: Mapping[QuotaKey, float]


class QuotaStore(Protocol):
    """The quota operations of AccessControlService, whose contract lists the errors."""

    async def sync_quotas(self, cached_version: int | None) -> QuotaState | None:
        """Returns the stored quotas, or None if they have `cached_version`.

        They are returned even if they are older than the cached ones.
        """

    async def alter_quotas(self, changes: QuotaChanges) -> None:
        """Applies all changes or none. Idempotent."""
