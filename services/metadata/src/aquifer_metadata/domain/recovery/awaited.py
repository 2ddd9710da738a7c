"""Holds an acknowledgement back until the bucket has a cluster manifest with its change.

Manifests have sequence numbers, and an export commits its number before it reads the database. So a
committed change is in every manifest whose number is taken after the commit. A request records the
next such number as *wanted*, and holds it as its *ticket*. A storage service, the *writer*, takes a
*turn* and writes a manifest. The request returns once the *stored* number has reached its ticket.
All waiting requests share one manifest.

A commit is *exposed* if the loss of the database's machine could undo it, and the cluster has a
bucket to be rebuilt from.
"""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from typing import Final, NamedTuple, Protocol

from aquifer_core.errors import ErrorReason, UnavailableError
from aquifer_core.ports import Clock
from aquifer_core.runtime.gathered import RequestBatcher
from aquifer_core.runtime.manifest_attempts import STORED_SEQUENCE, WANTED_SEQUENCE
from aquifer_core.upgrade.level import ClusterLevel

from aquifer_metadata.domain.durability import Basis

MAX_WAIT_S: Final = 8.0
"""The command gives a request ten seconds, and a timeout would not tell its user that the change has taken effect."""
MAX_POSITION_WAIT_S: Final = 4.0
"""Brokers give a write of a group's position five seconds."""
_TURN_WAIT_S: Final = 5.0
_NO_WRITER_TRUSTED_S: Final = 1.0
_MAX_BATCH: Final = 4096
_NOT_STORED: Final = (
    "the change has taken effect, but the bucket does not have it yet, so a rebuild of the database would undo it;"
    " it follows once a storage service can write, which `aquifer status` shows"
)


class Ticket(NamedTuple):
    """A request's demand for a manifest.

    Attributes:
        sequence: The number of the manifest that the request needs.
        stored_sequence: The number of the last manifest that was stored.
        overdue_s: For how long requests have been waiting without getting any manifest.
    """

    sequence: int
    stored_sequence: int
    overdue_s: float


class Changes(Protocol):
    """Hints that the wanted or the stored number has changed."""

    async def wait(self, at_most_s: float) -> None:
        """Returns after a change since the last call, or when it is time to look anyway."""


class ManifestDemand(Protocol):
    """The wanted and the stored number, which the service's replicas share."""

    def changes(self) -> AbstractContextManager[Changes]:
        """Subscribes to hints."""

    async def want(self) -> Ticket | None:
        """Asks for a manifest with everything that is committed, and returns the ticket for it.

        Returns None if the cluster has no writer, or if no broker node has registered or uses
        remote storage.
        """

    async def stored_sequence(self) -> int | None:
        """Returns the stored number; None if the cluster has no writer."""

    async def overdue_s(self) -> float:
        """Returns for how long a manifest has been wanted while none was stored; 0 if none is wanted."""

    async def claim(self) -> str | None:
        """Records that the cluster has a writer, and tries to give the caller the turn.

        Returns the cluster's id if a manifest is wanted and no other writer has the turn; otherwise
        None.
        """

    async def end_turn(self, cluster_id: str, sequence: int) -> None:
        """Frees the turn, and raises the stored number."""


class Protection(Protocol):
    """What is known of the database's replication."""

    @property
    def basis(self) -> Basis:
        """Why commits were known to survive at the last poll of the standbys, if they were."""

    async def protects_commits(self) -> bool:
        """Returns whether every commit so far is known to survive the loss of the database's machine."""


class AwaitedManifests:
    """Lets requests wait for a manifest, and gives storage services their turns.

    Concurrent requests share database statements through the two batchers. `level` returns the
    cluster level; below the level that supports waiting, no request waits.
    """

    def __init__(
        self, demand: ManifestDemand, protection: Protection, level: Callable[[], int], clock: Clock
    ) -> None:
        self._demand = demand
        self._protection = protection
        self._level = level
        self._clock = clock
        # Whether the cluster has a storage service that writes manifests. While it has none, the
        # database is not asked again before the monotonic time `_writer_check_due_s`.
        self._has_writer = False
        self._writer_check_due_s = 0.0
        self._ticket_requests: RequestBatcher[None, Ticket | None] = RequestBatcher(
            self._want, most_together=_MAX_BATCH
        )
        # Batches the reads of the stored sequence number.
        self._stored: RequestBatcher[None, int | None] = RequestBatcher(
            self._read_stored, most_together=_MAX_BATCH
        )

    async def is_exposed(self, *, is_exact: bool = True) -> bool:
        """Returns whether the commits so far are exposed, so that a request must await a manifest.

        They are exposed if the database is not protected and the cluster has a writer of manifests.
        If `is_exact` is false, the answer relies on the last poll of PostgreSQL's standbys.
        """
        if not self._level_supports_waiting:
            return False
        protection = self._protection
        is_protected = (
            await protection.protects_commits() if is_exact else protection.basis != Basis.NEITHER
        )
        if is_protected:
            return False
        if not self._has_writer and self._clock.monotonic_s() >= self._writer_check_due_s:
            await self._stored.answer(None)  # The read updates `_has_writer`.
        return self._has_writer

    async def are_markers_mirrored(self) -> bool:
        """Returns whether coordinators answer only once the journal's mirror in the bucket has a round.

        A manifest then need not wait for the mirror.
        """
        return self._level_supports_waiting and not await self._protection.protects_commits()

    async def wait(self, at_most_s: float = MAX_WAIT_S, *, is_patient: bool = True) -> None:
        """Waits until the bucket has a manifest with everything that is committed.

        It returns at once if the cluster writes no manifests to wait for.

        Args:
            at_most_s: The longest wait.
            is_patient: If false, `at_most_s` counts from when manifests stopped arriving, so that
                an outage fails requests at once.

        Raises:
            UnavailableError: No such manifest was stored in time (CHANGE_NOT_IN_BUCKET), or the
                database is unavailable.
        """
        if not self._level_supports_waiting:
            return
        deadline_s = self._clock.monotonic_s() + at_most_s
        with self._demand.changes() as changes:
            if (ticket := await self._ticket_requests.answer(None)) is None:
                return
            # `overdue_s` is how long earlier requests have already waited without any manifest.
            deadline_s -= 0 if is_patient else ticket.overdue_s
            stored_sequence = ticket.stored_sequence
            while (left_s := deadline_s - self._clock.monotonic_s()) > 0:
                await changes.wait(left_s)
                if (stored_sequence := await self._stored.answer(None) or 0) >= ticket.sequence:
                    return
        raise UnavailableError(
            _NOT_STORED,
            reason=ErrorReason.CHANGE_NOT_IN_BUCKET,
            metadata={WANTED_SEQUENCE: str(ticket.sequence), STORED_SEQUENCE: str(stored_sequence)},
        )

    async def secure_position(self) -> None:
        """Waits until no rebuild would undo a consumer group's offsets that were just committed.

        A consumer's heartbeats queue behind its commits, so in an outage of the store this fails
        without waiting.
        """
        if await self.is_exposed():
            await self.wait(MAX_POSITION_WAIT_S, is_patient=False)

    async def overdue_s(self) -> float:
        """Returns for how long changes have waited for a manifest while none was stored."""
        return await self._demand.overdue_s()

    async def next_turn(self) -> str | None:
        """Waits until the calling storage service has the turn to write a manifest.

        Returns the cluster's id, or None if the caller gets no turn within `_TURN_WAIT_S`.
        """
        until_s = self._clock.monotonic_s() + _TURN_WAIT_S
        with self._demand.changes() as changes:
            while (cluster_id := await self._demand.claim()) is None:
                self._has_writer = True  # The caller is a writer, although it has no turn yet.
                if (left_s := until_s - self._clock.monotonic_s()) <= 0:
                    return None
                await changes.wait(left_s)
        return cluster_id

    async def end_turn(self, cluster_id: str, sequence: int) -> None:
        """Records that the manifest `sequence` is stored. A `sequence` of 0 means that the turn failed."""
        await self._demand.end_turn(cluster_id, sequence)

    @property
    def _level_supports_waiting(self) -> bool:
        return ClusterLevel.known(self._level()).awaits_bucket

    async def _want(self, asked: Sequence[None]) -> list[Ticket | None]:
        return [await self._demand.want()] * len(asked)

    async def _read_stored(self, asked: Sequence[None]) -> list[int | None]:
        sequence = await self._demand.stored_sequence()
        self._has_writer = sequence is not None
        self._writer_check_due_s = self._clock.monotonic_s() + _NO_WRITER_TRUSTED_S
        return [sequence] * len(asked)
