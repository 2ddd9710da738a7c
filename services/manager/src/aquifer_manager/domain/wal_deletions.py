"""Deletes WAL files or mirror objects in batches, and tracks those that the store fails to delete.

A *pass* is one attempt to delete all objects that are no longer needed.
"""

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
        latest_reported_pass = self._passes - _REPORTED_AFTER_PASSES
        persistent = [
            failure
            for failure in self._failed.values()
            if failure.first_pass <= latest_reported_pass
        ]
        if not persistent:
            return []
        return [
            FindingCode.WAL_FILES_UNDELETABLE.found(
                "WAL files",
                f"{len(persistent)} of the {self._kind} cannot be deleted: {persistent[0].cause}",
                "remove the lock, lease, snapshot or policy that keeps them. The manager keeps trying",
            )
        ]

    def forget(self) -> None:
        """Drops all failures, when no object is left."""
        self._failed.clear()

    async def run(self, names: Sequence[N], delete: Delete[N]) -> None:
        """Makes one pass, which deletes the objects in `names`.

        Earlier failures of objects that are not in `names` are forgotten.

        Objects that have not failed before go first, in concurrent requests. Earlier failures are
        then retried, until a whole batch of them fails again. A bucket that locks every object
        therefore costs one more request per pass, however many objects it holds.

        Raises:
            AquiferError: A whole request failed. The pass ends early.
        """
        self._passes += 1
        to_delete = set(names)
        self._failed = {
            name: failure for name, failure in self._failed.items() if name in to_delete
        }
        failed_before = list(self._failed)
        new_batches = iter(_batches([name for name in names if name not in self._failed]))

        async def send_new() -> None:
            # The senders share one iterator, so each batch is sent once.
            for batch in new_batches:
                await self._send(batch, delete)

        await gather_all(send_new() for _ in range(_REQUESTS_AT_ONCE))
        for batch in _batches(failed_before):
            if not await self._send(batch, delete):
                return

    async def _send(self, batch: Sequence[N], delete: Delete[N]) -> int:
        """Deletes one batch, notes the failures, and returns how many objects were deleted."""
        causes = await delete(batch)
        if new_causes := [cause for name, cause in causes.items() if name not in self._failed]:
            logger.warning(
                "wal_deletion_failed", kind=self._kind, objects=len(new_causes), error=new_causes[0]
            )
        for name in batch:
            # An object that fails again moves to the end, so the next pass retries others first.
            earlier_failure = self._failed.pop(name, None)
            if name in causes:
                first_pass = earlier_failure.first_pass if earlier_failure else self._passes
                self._failed[name] = _Failure(first_pass, causes[name])
        return len(batch) - len(causes)


def _batches[N: Hashable](names: Sequence[N]) -> list[Sequence[N]]:
    return [names[at : at + _PER_REQUEST] for at in range(0, len(names), _PER_REQUEST)]
