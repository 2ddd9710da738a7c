"""Follows the services while the checks run, so that no check waits for a store or database that hangs.

A *replica* here is one process of a service. A store or database is *silent* if the service reports
that it does not answer.
"""

import asyncio
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final, Self

from aquifer_core.errors import AquiferError, UnavailableError
from aquifer_rpc.dependency_health import Trouble

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.health.processes import (
    ServiceState,
    State,
    describe_service,
    probe_service,
    with_store_sample,
)
from aquifer_admin.services.connection import Session
from aquifer_admin.services.peer import Peer, Role

_RECHECK_S: Final = 1.0
_ONE_OF_SEVERAL_S: Final = 5.0
"""How long a silent replica may delay the checks, which the others can answer."""


class ServiceWatch:
    """The states of all replicas during one run of the checks.

    Attributes:
        session: The session for the checks. It avoids the replicas that were down at the start, or
            cut off from their store or database, unless a service has no better replica.
    """

    def __init__(self, session: Session, states: dict[Peer, ServiceState]) -> None:
        self._states = states
        down = {row.address for row in states.values() if row.state is State.UNREACHABLE}
        impaired = {row.address for row in states.values() if row.outage or not row.is_serving}
        # `without` keeps a service's replicas if it would drop them all. With two steps, a service
        # whose replicas are all impaired still uses only those that can be reached.
        self.session = session.without(down).without(impaired)

    @classmethod
    async def begin(cls, session: Session) -> Self:
        """Probes every replica of every service, including each of several behind one DNS name.

        A replica gets a shorter deadline if its service has others.
        """
        session = await session.by_address()
        short_s = min(session.options.timeout_s, _ONE_OF_SEVERAL_S)
        replicated_roles = {role for role in Role if len(session.replicas(role)) > 1}
        peers = [peer for role in Role for peer in session.replicas(role)]
        states = await in_parallel(
            describe_service(peer, short_s if peer.role in replicated_roles else None)
            for peer in peers
        )
        return cls(session, dict(zip(peers, states, strict=True)))

    @property
    def states(self) -> Sequence[ServiceState]:
        """The replicas as they were at the start, with what has been found wrong since."""
        return list(self._states.values())

    async def sample_stores(self) -> None:
        """Checks that each storage service has the store that the metadata describes.

        Services that verify their store themselves are skipped. A mismatch becomes the `error` of
        the service's state.
        """
        for peer, state in list(self._states.items()):
            if state.capabilities is not None and not state.capabilities.verifies_store:
                with suppress(AquiferError):  # the outage has its own finding
                    sample = with_store_sample(self.session, peer, state)
                    self._states[peer] = await self.unless_silent(Role.STORAGE, sample)

    async def unless_silent[T](
        self, role: Role, check: Coroutine[Any, Any, T], grace_s: float = 0.0
    ) -> T:
        """Returns the result of `check`, unless the store or database that it needs is silent.

        `role` is the service in front of that store or database. While the check runs, the
        service's replicas are probed every second.

        Args:
            grace_s: How long the check may still run once the store or database is known to be
                silent.

        Raises:
            AquiferError: The check failed, or was given up.
        """
        task = asyncio.create_task(check)
        try:
            while True:
                silence = self._silence(role)
                await asyncio.wait([task], timeout=grace_s if silence else _RECHECK_S)
                if task.done():
                    return task.result()
                if silence:
                    raise UnavailableError(f"not checked, because {silence}")
                await in_parallel(self._recheck(peer) for peer in self._states if peer.role is role)
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    def _silence(self, role: Role) -> str | None:
        """Returns a clause that names the silent store or database, if no replica of `role` serves."""
        replicas = [state for state in self._states.values() if state.role is role]
        if any(state.is_serving for state in replicas):
            return None
        outages = (state.outage for state in replicas if state.outage)
        return next((outage.text for outage in outages if outage.trouble is Trouble.SILENT), None)

    async def _recheck(self, peer: Peer) -> None:
        # Only a reported outage counts. A busy service may miss so short a deadline.
        found = await probe_service(peer, _RECHECK_S)
        if found.outage:
            self._states[peer] = replace(found, capabilities=self._states[peer].capabilities)
