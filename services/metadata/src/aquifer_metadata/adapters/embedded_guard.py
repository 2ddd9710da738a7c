"""Checks around every statement of the in-process plugin that the database has lost no commits, as
the service does around every RPC.
"""

from collections.abc import Awaitable, Callable

from aquifer_core.errors import AquiferError, UnavailableError
from aquifer_rpc.client.witness import DatabaseWitness

from aquifer_metadata.domain.rollback import RollbackDetector


class EmbeddedGuard:
    """Implements `WorkGuard`."""

    def __init__(self, detector: RollbackDetector, witness: DatabaseWitness | None) -> None:
        """`witness` remembers the database's position beyond the life of the process."""
        self._detector = detector
        self._witness = witness

    async def __call__[T](self, run: Callable[[], Awaitable[T]], *, is_change: bool) -> T:
        detector, witness = self._detector, self._witness
        await detector.admit(witness.position if witness else None, "this process")
        mark = detector.mark
        try:
            result = await run()
        except AquiferError as error:
            # An error such as NOT_FOUND also describes the database's contents.
            if not isinstance(error, UnavailableError):
                await detector.cover_read()
            raise
        await (detector.cover_change(mark) if is_change else detector.cover_read())
        if witness and detector.position is not None:
            await witness.observe(str(detector.position))
        return result
