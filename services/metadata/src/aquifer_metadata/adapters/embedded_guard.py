"""Checks around every statement of the in-process plugin that the database has lost no commits.

The metadata service does the same around every RPC. A *database position* is a point in the
database's history. A database that lacks a position which was seen before has lost commits.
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
        """Returns the result of `run`, unless the database has lost commits before or during it.

        Before `run`, `admit` checks that the database has the position that the witness remembers.
        After a read, `cover_read` checks the database again. After a change, `cover_change` waits
        for a new position that includes the change. The witness then remembers the newest position.

        Raises:
            RemoteStorageUnavailableError: The database lacks commits (DATABASE_OUTDATED).
        """
        detector, witness = self._detector, self._witness
        await detector.admit(witness.position if witness else None, "this process")
        moment_before = detector.mark
        try:
            result = await run()
        except AquiferError as error:
            # An error such as NOT_FOUND describes the database's contents, so it is checked too.
            if not isinstance(error, UnavailableError):
                await detector.cover_read()
            raise
        if is_change:
            await detector.cover_change(moment_before)
        else:
            await detector.cover_read()
        if witness and detector.position is not None:
            await witness.observe(str(detector.position))
        return result
