"""Sends deletions of WAL files or mirror objects to the store, and tracks the objects that it keeps."""

from collections.abc import Awaitable, Callable, Hashable, Mapping, Sequence
from typing import Final, NamedTuple

import structlog
from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.health.findings import Finding, FindingCode

logger = structlog.get_logger(__name__)


_PER_REQUEST: Final = 250
_REQUESTS_AT_ONCE: Final = 4
_REPORTED_AFTER_PASSES: Final = 3

type Delete[_N: Hashable] = Callable[[Sequence[_N]], Awaitable[Mapping[_N, str]]]
"""Deletes objects, and returns the cause for each that is left."""


class _Failure(NamedTuple):
    first_pass: int
    cause: str


class Deletions[N: Hashable]:
    """Deletes one kind of object. An object that cannot be deleted delays no other."""

    def __init__(self, kind: str) -> None:
        """`kind` names the objects in the plural."""
        self._kind = kind
        self._passes = 0
        self._failed: dict[N, _Failure] = {}
        """The objects whose last deletion failed, least recently tried first."""

    @property
    def undeletable(self) -> int:
        """Objects whose last deletion failed."""
        return len(self._failed)

    def findings(self) -> list[Finding]:
        """Returns a finding if objects have resisted deletion for several passes."""
        latest = self._passes - _REPORTED_AFTER_PASSES
        kept = [failure for failure in self._failed.values() if failure.first_pass <= latest]
        if not kept:
            return []
        return [
            FindingCode.WAL_FILES_UNDELETABLE.found(
                "WAL files",
                f"{len(kept)} of the {self._kind} cannot be deleted: {kept[0].cause}",
                "remove the lock, lease, snapshot or policy that keeps them. The manager keeps trying",
            )
        ]

    def forget(self) -> None:
        """Drops all failures, when no object is left."""
        self._failed.clear()

    async def run(self, names: Sequence[N], delete: Delete[N]) -> None:
        """Makes one pass over all objects that should go.

        Objects that failed before come last, until a batch of them fails entirely. A bucket that locks every
        object therefore costs one more request per pass, however many it holds.

        Raises:
            AquiferError: A whole request failed. The pass ends early.
        """
        self._passes += 1
        wanted = set(names)
        self._failed = {name: failure for name, failure in self._failed.items() if name in wanted}
        again = list(self._failed)
        new = iter(_batches([name for name in names if name not in self._failed]))

        async def send_new() -> None:
            for batch in new:
                await self._send(batch, delete)

        await gather_all(send_new() for _ in range(_REQUESTS_AT_ONCE))
        for batch in _batches(again):
            if not await self._send(batch, delete):
                return

    async def _send(self, batch: Sequence[N], delete: Delete[N]) -> int:
        """Deletes one batch, notes the failures, and returns how many objects were deleted."""
        causes = await delete(batch)
        if new := [cause for name, cause in causes.items() if name not in self._failed]:
            logger.warning("wal_deletion_failed", kind=self._kind, objects=len(new), error=new[0])
        for name in batch:
            known = self._failed.pop(name, None)
            if name in causes:
                first_pass = known.first_pass if known else self._passes
                self._failed[name] = _Failure(first_pass, causes[name])
        return len(batch) - len(causes)


def _batches[N: Hashable](names: Sequence[N]) -> list[Sequence[N]]:
    return [names[at : at + _PER_REQUEST] for at in range(0, len(names), _PER_REQUEST)]
