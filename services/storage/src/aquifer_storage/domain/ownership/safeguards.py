"""Keeps a process from changing a store with fewer safeguards than others have used there.

A *safeguard* is a key ring, server-side encryption, or a metadata service, which the trash needs.
These are settings of each process, so one instance with an older configuration would write plain
text or delete for good. Every process therefore records its safeguards in the store, and the record
travels with a copy of the bucket. An operator can *waive* a safeguard, which removes it from the
record.

The record also has the fingerprint of each key of the ring, because another key under a used id
cannot read what the first has encrypted.
"""

import asyncio
import json
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

import structlog
from aquifer_core.cluster_metadata.store_binding import Safeguard
from aquifer_core.errors import ErrorReason, PreconditionError, RemoteResourceNotFoundError

from aquifer_storage.domain.object_key import INTERNAL_FOLDER
from aquifer_storage.domain.ports import KeyRing, ObjectStore

logger = structlog.get_logger(__name__)

_RECORD: Final = INTERNAL_FOLDER + "safeguards.json"
_REMEDIES: Final[Mapping[str, str]] = {
    Safeguard.KEY_RING: "is encrypted, but this process has no key ring; set AQUIFER_STORAGE_ENCRYPTION__KEY_RING_FILE."
    " To store plain text on purpose, run `aquifer store waive key-ring`",
    Safeguard.SSE: "gets server-side encryption, but this process does not ask for it; set AQUIFER_STORAGE_S3__SSE."
    " To leave that to the bucket, run `aquifer store waive sse`",
    Safeguard.METADATA: (
        "belongs to a metadata service, without which deletions skip the trash; set "
        "AQUIFER_STORAGE_METADATA__ENDPOINTS. To do without on purpose, run "
        "`aquifer store waive metadata`"
    ),
}


class _Record(NamedTuple):
    safeguards: frozenset[str]
    keys: Mapping[str, str]


class Safeguards:
    """Compares this process's safeguards with the store's record.

    The last result stands while the store is unavailable.

    Attributes:
        refusal: Cause and remedy, if the last comparison found that this process lacks one.
    """

    def __init__(
        self,
        objects: ObjectStore,
        key_prefix: str,
        own: Collection[Safeguard],
        ring: KeyRing | None,
    ) -> None:
        """`own` has this process's safeguards apart from the key ring."""
        self._ring = ring
        self._objects = objects
        self._key = key_prefix + _RECORD
        self._own = frozenset(map(str, [*own, Safeguard.KEY_RING] if ring else own))
        self._lock = asyncio.Lock()
        self._is_recorded = False  # Whether this process has put its safeguards into the record.
        self.refusal: str | None = None

    async def require(self) -> None:
        """Raises unless the store may be changed. Only the first call that succeeds makes a request.

        Raises:
            PreconditionError: This process lacks a safeguard of the store (STORE_MISMATCH).
            UnavailableError: There is no result yet, and the store is unavailable.
        """
        if not self._is_recorded:
            await self.refresh(records=True)
        await self.probe()

    async def probe(self) -> None:
        """Raises if this process is known to lack a safeguard."""
        if self.refusal is not None:
            raise PreconditionError(self.refusal, reason=ErrorReason.STORE_MISMATCH)

    async def refresh(self, *, records: bool = False) -> None:
        """Compares this process's safeguards and keys with the store's record, and updates `refusal`.

        Unless this process is refused, it may also update the record:

        - The first call with `records=True` writes this process's safeguards and key fingerprints.
        - Every call after that one adds only the fingerprints of new keys. It leaves the recorded
          safeguards as they are, so that a waived safeguard does not return.
        """
        async with self._lock:
            try:
                recorded = await self._read()
            except ValueError:
                self._refuse(f"{self._key} in the store is corrupt; restore or delete that object")
                return
            own_fingerprints = await self._ring.fingerprints() if self._ring else {}
            self._refuse(_refusal(_Record(self._own, own_fingerprints), recorded))
            may_update_record = records or self._is_recorded
            if self.refusal or not may_update_record:
                return
            safeguards = recorded.safeguards if self._is_recorded else self._own
            fingerprints = recorded.keys
            if Safeguard.KEY_RING in safeguards:
                fingerprints = {**own_fingerprints, **recorded.keys}
            wanted = _Record(safeguards, fingerprints)
            if wanted != recorded:
                await self._write(wanted)
            self._is_recorded = True

    async def waive(self, safeguard: Safeguard) -> bool:
        """Removes a safeguard from the record, and returns whether it was there. Call `require` first."""
        async with self._lock:
            recorded = await self._read()
            if safeguard in recorded.safeguards:
                await self._write(recorded._replace(safeguards=recorded.safeguards - {safeguard}))
            return safeguard in recorded.safeguards

    def _refuse(self, refusal: str | None) -> None:
        if refusal and not self.refusal and self._is_recorded:
            logger.error("store_mismatch", error=refusal)
        self.refusal = refusal

    async def _read(self) -> _Record:
        """Returns the store's record, empty if there is none. Raises `ValueError` if it is corrupt."""
        try:
            document = json.loads(await self._objects.get(self._key))
            keys = dict(document.get("keys", {}))
            return _Record(frozenset(map(str, document["safeguards"])), keys)
        except RemoteResourceNotFoundError:
            return _Record(frozenset(), {})
        except (AttributeError, KeyError, TypeError, RecursionError) as error:
            raise ValueError(self._key) from error

    async def _write(self, record: _Record) -> None:
        document = {
            "format_version": 1,
            "safeguards": sorted(record.safeguards),
            "keys": record.keys,
        }
        await self._objects.put(self._key, json.dumps(document).encode())


def _refusal(own: _Record, recorded: _Record) -> str | None:
    """Returns the cause and remedy if this process may not change the store, and otherwise None.

    The process is refused if it lacks a recorded safeguard, or has a different key under a recorded
    key id. Only the first problem is reported.
    """
    for lacking in sorted(recorded.safeguards - own.safeguards):
        if lacking not in _REMEDIES:
            return f"the store needs the safeguard {lacking!r} of a later release; upgrade this process"
        return (
            f"the store {_REMEDIES[lacking]} against a storage service that has the setting. "
            "Nothing is written or deleted"
        )
    for key_id, fingerprint in own.keys.items():
        if recorded.keys.get(key_id, fingerprint) != fingerprint:
            return (
                f"key {key_id!r} of the key ring is not the key that the store has known by that "
                "id, so it cannot read what that one has encrypted. Nothing is written or "
                "deleted. Put the earlier key back from your copy, and give a new key a new id"
            )
    return None
