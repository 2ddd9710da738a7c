"""Keeps a process from changing a store with fewer safeguards than others have used there.

Encryption and the trash are settings of each process, so one replica with an older configuration would write plain text
or delete for good. Every process therefore records its safeguards in the store, and the record travels with a copy of the bucket.
"""

import asyncio
import json
from collections.abc import Collection, Mapping
from typing import Final

import structlog
from aquifer_core.cluster_metadata.store_binding import Safeguard
from aquifer_core.errors import ErrorReason, PreconditionError, RemoteResourceNotFoundError

from aquifer_storage.domain.object_key import INTERNAL_FOLDER
from aquifer_storage.domain.ports import ObjectStore

logger = structlog.get_logger(__name__)

_RECORD: Final = INTERNAL_FOLDER + "safeguards.json"
_REMEDIES: Final[Mapping[str, str]] = {
    Safeguard.KEY_RING: "is encrypted, but this process has no key ring; set AQUIFER_STORAGE_ENCRYPTION__KEY_RING_FILE."
    " To store plain text on purpose, run `aquifer store waive key-ring`",
    Safeguard.SSE: "gets server-side encryption, but this process does not ask for it; set AQUIFER_STORAGE_S3__SSE."
    " To leave that to the bucket, run `aquifer store waive sse`",
    Safeguard.METADATA: "belongs to a metadata service, without which deletions skip the trash; set AQUIFER_STORAGE_METADATA__ENDPOINTS."
    " To do without on purpose, run `aquifer store waive metadata`",
}


class Safeguards:
    """Compares this process's safeguards with the store's record. The last result stands while the store is unavailable.

    Attributes:
        refusal: Cause and remedy, if the last comparison found that this process lacks one.
    """

    def __init__(self, objects: ObjectStore, key_prefix: str, own: Collection[Safeguard]) -> None:
        self._objects = objects
        self._key = key_prefix + _RECORD
        self._own = frozenset(map(str, own))
        self._lock = asyncio.Lock()
        self._is_recorded = False
        self.refusal: str | None = None

    async def require(self) -> None:
        """Returns if the store may be changed. Only the first call that succeeds makes a request.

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
        """Compares again. With `records`, it adds this process's safeguards, but only once, so that a waiver stands."""
        async with self._lock:
            try:
                recorded = await self._read()
            except ValueError:
                self._refuse(f"{self._key} in the store is corrupt; restore or delete that object")
                return
            lacking = sorted(recorded - self._own)
            self._refuse(_explain(lacking[0]) if lacking else None)
            if records and not lacking and not self._is_recorded:
                if recorded != self._own:
                    await self._write(self._own)
                self._is_recorded = True

    async def waive(self, safeguard: Safeguard) -> bool:
        """Removes a safeguard from the record, and returns whether it was there. Call `require` first."""
        async with self._lock:
            recorded = await self._read()
            if safeguard in recorded:
                await self._write(recorded - {safeguard})
            return safeguard in recorded

    def _refuse(self, refusal: str | None) -> None:
        if refusal and not self.refusal and self._is_recorded:
            logger.error("store_mismatch", error=refusal)
        self.refusal = refusal

    async def _read(self) -> frozenset[str]:
        """Raises `ValueError` if the record is corrupt."""
        try:
            return frozenset(map(str, json.loads(await self._objects.get(self._key))["safeguards"]))
        except RemoteResourceNotFoundError:
            return frozenset()
        except (KeyError, TypeError, RecursionError) as error:
            raise ValueError(self._key) from error

    async def _write(self, safeguards: Collection[str]) -> None:
        document = {"format_version": 1, "safeguards": sorted(safeguards)}
        await self._objects.put(self._key, json.dumps(document).encode())


def _explain(lacking: str) -> str:
    if lacking not in _REMEDIES:
        return f"the store needs the safeguard {lacking!r} of a later release; upgrade this process"
    return f"the store {_REMEDIES[lacking]} against a storage service that has the setting. Nothing is written or deleted"
