"""The broker's copy of the stored ACLs and credentials. It stays in force while metadata is unavailable."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import structlog
from aquifer_core.cluster_metadata import access
from aquifer_core.cluster_metadata.acl_index import AclIndex
from aquifer_core.errors import AquiferError, DeadlineExceededError, UnavailableError
from aquifer_core.runtime.gathered import RequestBatcher
from aquifer_rpc.process.paths import exists

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.log.atomic_file import write_atomically
from aquifer_broker.log.disk_work import on_disk

logger = structlog.get_logger(__name__)

_CHECKPOINT: Final = "access-control-checkpoint"
_POLL_S: Final = 10.0
_READ_WAIT_S: Final = 2.0
_SYNCED_TOGETHER: Final = 10_000


class AccessCache:
    """The broker's ACLs and SCRAM credentials.

    It grants nothing until it is loaded, or while the stored state is suspended.

    The newest version is recorded in the log directories, so that a rollback of the database is
    detected across restarts. A stateless broker has none, and detects one only while it runs.
    """

    def __init__(self, log_dirs: Sequence[Path], *, allow_by_default: bool) -> None:
        self.state = access.AccessState(version=0, suspended=True)
        self.index = AclIndex((), default=False)
        # (user name, mechanism) -> credential.
        self._verifiers: dict[tuple[str, str], access.ScramCredential] = {}
        self._checkpoints = [log_dir / _CHECKPOINT for log_dir in log_dirs]
        self._allow_by_default = allow_by_default
        self._is_loaded = False
        # Lets concurrent refreshes share one call of `_sync`.
        self._syncs: RequestBatcher[None, None] = RequestBatcher(
            self._sync, most_together=_SYNCED_TOGETHER
        )
        self.store: access.AccessStore  # The owner sets it before the first load.

    def verifier(self, name: str, mechanism: str) -> access.ScramCredential | None:
        """A stored credential that is in force."""
        return self._verifiers.get((name, mechanism))

    async def load(self) -> None:
        """Reads the state, waiting for the metadata service if necessary."""
        while not self._is_loaded:
            try:
                await self.refresh()
            except (UnavailableError, DeadlineExceededError) as error:
                logger.warning("waiting_for_metadata", error=str(error))
                await asyncio.sleep(1)

    async def follow(self, view: ClusterView) -> None:
        """Refreshes, then waits for the next change of the cluster."""
        version = view.version
        await self.refresh()
        await view.wait_until(lambda: view.version != version, _POLL_S)

    async def latest(self) -> access.AccessState:
        """Refreshes and returns the state, or returns the cached state if metadata is slow or fails.

        Until the first load there is no cached state, so failures are raised.
        """
        if not self._is_loaded:
            return await self.refresh()
        with suppress(AquiferError, TimeoutError):
            async with asyncio.timeout(_READ_WAIT_S):
                await self.refresh()
        return self.state

    async def alter(self, change: access.AccessChange) -> None:
        """Stores a change. On return it is in force on this broker, unless metadata has failed since."""
        await self.store.alter(change)
        with suppress(AquiferError):  # an error would tell the client that nothing was stored
            await self.refresh()

    async def refresh(self) -> access.AccessState:
        """Brings the cache up to date. Concurrent callers share a call that starts after they have asked."""
        await self._syncs.answer(None)
        return self.state

    async def _sync(self, callers: Sequence[None]) -> Sequence[None]:
        seen = self.state.version if self._is_loaded else await on_disk(self._read_version)
        if (state := await self.store.sync(seen, cached=self._is_loaded)) is not None:
            await self._adopt(state)
            await on_disk(self._write_version, state.version)
        return callers

    async def _adopt(self, state: access.AccessState) -> None:
        """Puts a state's ACLs and credentials in force. A suspended state grants nothing."""
        if state.suspended:
            self.index, self._verifiers = AclIndex((), default=False), {}
            logger.error(
                "access_control_suspended",
                cause="the database was restored, so its ACLs and SCRAM credentials may be stale",
                remedy="review them as a super user, then run `aquifer access confirm --apply`",
            )
        else:
            self.index = await asyncio.to_thread(
                AclIndex, state.acls, default=self._allow_by_default
            )
            self._verifiers = {
                (credential.name, credential.mechanism): credential
                for credential in state.credentials
            }
        self.state, self._is_loaded = state, True

    def _read_version(self) -> int:
        """Returns the highest version in the log directories' checkpoints, or 0 if none is usable."""
        versions = [0]
        for path in self._checkpoints:
            with suppress(OSError, ValueError):
                versions.append(int(path.read_bytes()))
        return max(version for version in versions if version < 2**62)

    def _write_version(self, version: int) -> None:
        for path in self._checkpoints:
            try:
                if exists(path.with_name("meta.properties")):  # not an empty mount point
                    write_atomically(path, b"%d\n" % version)
            except OSError as error:
                logger.warning("access_checkpoint_not_written", path=str(path), error=str(error))
