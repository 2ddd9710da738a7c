"""Holds an acknowledgement back until the bucket has a cluster manifest with its change.

An export commits its sequence number before it reads the database. So a change is in every manifest
whose number is higher than the last one that was taken when the change had committed. The request
records that number as *wanted*, a storage service takes a *turn* and writes a manifest, and the
request returns once the *stored* number has reached its own. All waiting requests share one
manifest.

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
    """The manifest that a request needs, the last one that was stored, and for how long requests
    have been waiting without getting any.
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
        """Asks for a manifest with all that is committed; None without a writer, or if no broker
        node has registered or uses remote storage.
        """

    async def stored_sequence(self) -> int | None:
        """Returns the stored number; None if the cluster has no writer."""

    async def overdue_s(self) -> float:
        """Returns for how long a manifest has been wanted while none was stored; 0 if none is wanted."""

    async def claim(self) -> str | None:
        """Records that the cluster has a writer.

        Returns its id if a manifest is wanted, and no other writer has the turn.
        """

    async def end_turn(self, cluster_id: str, sequence: int) -> None:
        """Frees the turn, and raises the stored number."""


class Protection(Protocol):
    """What is known of the database's replication."""

    @property
    def basis(self) -> Basis:
        """What held at the last look."""

    async def protects_commits(self) -> bool:
        """Returns whether every commit so far is known to survive the loss of the database's machine."""


class AwaitedManifests:
    """Lets requests wait for a manifest, and gives storage services their turns.

    Concurrent requests share statements.
    """

    def __init__(
        self, demand: ManifestDemand, protection: Protection, level: Callable[[], int], clock: Clock
    ) -> None:
        self._demand = demand
        self._protection = protection
        self._level = level
        self._clock = clock
        self._has_writer = False
        self._writer_check_due_s = 0.0
        self._tickets: RequestBatcher[None, Ticket | None] = RequestBatcher(
            self._want, most_together=_MAX_BATCH
        )
        self._stored: RequestBatcher[None, int | None] = RequestBatcher(
            self._read_stored, most_together=_MAX_BATCH
        )

    async def is_exposed(self, *, is_exact: bool = True) -> bool:
        """Returns whether the commits so far are exposed.

        Without `is_exact`, it goes by the last look at the standbys.
        """
        if not self._is_available:
            return False
        protection = self._protection
        if await protection.protects_commits() if is_exact else protection.basis != Basis.NEITHER:
            return False
        if not self._has_writer and self._clock.monotonic_s() >= self._writer_check_due_s:
            await self._stored.answer(None)
        return self._has_writer

    async def are_markers_mirrored(self) -> bool:
        """Returns whether coordinators answer only once the mirror has a round, so that a manifest
        need not wait for it.
        """
        return self._is_available and not await self._protection.protects_commits()

    async def wait(self, at_most_s: float = MAX_WAIT_S, *, is_patient: bool = True) -> None:
        """Returns once the bucket has everything that is committed.

        Args:
            at_most_s: The longest wait.
            is_patient: Without it, the time counts from when manifests stopped arriving, so that an
                outage fails requests at once.

        Raises:
            UnavailableError: The bucket may lack it (CHANGE_NOT_IN_BUCKET), or the database is
                unavailable.
        """
        if not self._is_available:
            return
        until_s = self._clock.monotonic_s() + at_most_s
        with self._demand.changes() as changes:
            if (ticket := await self._tickets.answer(None)) is None:
                return
            until_s -= 0 if is_patient else ticket.overdue_s
            stored = ticket.stored_sequence
            while (left_s := until_s - self._clock.monotonic_s()) > 0:
                await changes.wait(left_s)
                if (stored := await self._stored.answer(None) or 0) >= ticket.sequence:
                    return
        raise UnavailableError(
            _NOT_STORED,
            reason=ErrorReason.CHANGE_NOT_IN_BUCKET,
            metadata={WANTED_SEQUENCE: str(ticket.sequence), STORED_SEQUENCE: str(stored)},
        )

    async def secure_position(self) -> None:
        """Returns once no rebuild would undo a group's position that was just committed.

        A consumer's heartbeats queue behind its commits, so in an outage of the store this fails without waiting.
        """
        if await self.is_exposed():
            await self.wait(MAX_POSITION_WAIT_S, is_patient=False)

    async def overdue_s(self) -> float:
        """Returns for how long changes have waited for a manifest while none was stored."""
        return await self._demand.overdue_s()

    async def next_turn(self) -> str | None:
        """Waits a while until the caller is to write a manifest, and returns the cluster's id; None
        if none is wanted.
        """
        until_s = self._clock.monotonic_s() + _TURN_WAIT_S
        with self._demand.changes() as changes:
            while (cluster_id := await self._demand.claim()) is None:
                self._has_writer = True
                if (left_s := until_s - self._clock.monotonic_s()) <= 0:
                    return None
                await changes.wait(left_s)
        return cluster_id

    async def end_turn(self, cluster_id: str, sequence: int) -> None:
        """Records that a manifest is stored, or with 0, that a turn has failed."""
        await self._demand.end_turn(cluster_id, sequence)

    @property
    def _is_available(self) -> bool:
        return ClusterLevel.known(self._level()).awaits_bucket

    async def _want(self, asked: Sequence[None]) -> list[Ticket | None]:
        return [await self._demand.want()] * len(asked)

    async def _read_stored(self, asked: Sequence[None]) -> list[int | None]:
        sequence = await self._demand.stored_sequence()
        self._has_writer = sequence is not None
        self._writer_check_due_s = self._clock.monotonic_s() + _NO_WRITER_TRUSTED_S
        return [sequence] * len(asked)
