"""Makes sure that no other process has this broker's id before it does anything with its logs."""

import asyncio
import hashlib
import socket
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AsyncExitStack
from itertools import count
from pathlib import Path
from typing import Final, Self

import structlog
from aquifer_core.cluster_metadata.topology import HELD_UNTIL
from aquifer_core.errors import AquiferError, ErrorReason, InvalidConfigurationError
from aquifer_core.runtime.backoff import Backoff
from aquifer_rpc.process.paths import exists
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.ports import ClusterMetadata
from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.manager import LogManager

logger = structlog.get_logger(__name__)


RENEWALS_PER_LEASE: Final = 3
_HELD_RETRY_S: Final = 0.25
_RENEWALS_AS_PROOF: Final = 2
"""One renewal may have been on its way when the previous process was killed."""
_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")


class BrokerIdClaim:
    """Reserves the broker id in the metadata service until the broker registers.

    Entering the context claims the id. The claim is renewed until `release` or the end of the
    context.
    """

    def __init__(
        self, metadata: ClusterMetadata, logs: LogManager, *, broker_id: int, incarnation: str
    ) -> None:
        """`logs` must be open, so that this process has the locks of its log dirs."""
        self._metadata = metadata
        self._logs = logs
        self._broker_id = broker_id
        self._incarnation = incarnation
        self._lock_id = ""
        self._running = AsyncExitStack()

    async def __aenter__(self) -> Self:
        """Waits until the id is claimed, and starts renewing the claim.

        The claim names this process's locks on its log dirs, by which the service can tell that a
        predecessor with the same dirs has ended.

        Raises:
            InvalidConfigurationError: A running process has the id.
        """
        online = [path for path, _, is_online in self._logs.log_dir_states() if is_online]
        self._lock_id = await on_disk(lock_id, online)
        lease_ms = await acquire_id(self._claim)
        interval_s = lease_ms / 1000 / RENEWALS_PER_LEASE
        await self._running.enter_async_context(
            SupervisedLoop("id claim", self._claim, interval_s=interval_s, backoff_max_s=1.0)
        )
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.release()

    async def release(self) -> None:
        """Stops renewing, for when the broker has a lease. Idempotent."""
        await self._running.aclose()

    async def _claim(self) -> int:
        return await self._metadata.claim_broker_id(
            self._broker_id, self._incarnation, self._lock_id
        )


async def acquire_id[T](attempt: Callable[[], Awaitable[T]]) -> T:
    """Repeats `attempt`, which allocates, claims or registers an id, until it succeeds.

    It retries through outages. It also retries while another process holds the id, because that
    process may be dead, and its lease will then expire. Each refusal says when the lease ends. If
    that time changes twice, the holder is renewing its lease and so is alive.

    Raises:
        InvalidConfigurationError: The process that has the id keeps renewing it, or the service
            refuses the request for good.
    """
    backoff, failures = Backoff.between(0.1, 2.0), count(1)
    seen_lease_ends: set[str] = set()
    while True:
        try:
            return await attempt()
        except InvalidConfigurationError:
            raise
        except AquiferError as error:
            if "limit" in error.metadata:  # A limit is exceeded, which no retry would change.
                raise InvalidConfigurationError(error.message, metadata=error.metadata) from error
            is_held_by_other = error.reason is ErrorReason.STALE_BROKER_EPOCH
            if is_held_by_other:
                if not seen_lease_ends:
                    logger.info("waiting_for_node_id", reason=error.message)
                seen_lease_ends.add(error.metadata.get(HELD_UNTIL, ""))
                if len(seen_lease_ends) > _RENEWALS_AS_PROOF:
                    raise InvalidConfigurationError(
                        f"{error.message} (DUPLICATE_BROKER_REGISTRATION); stop that process, or"
                        " give this one its own node.id and empty log.dirs",
                        metadata={"key": "node.id", "value": error.metadata.get("brokerId", "")},
                    ) from error
                pause_s = _HELD_RETRY_S
            else:
                pause_s = backoff.delay_s(next(failures))
                logger.warning("not_registered", error=str(error), retry_in_s=pause_s)
        await asyncio.sleep(pause_s)


def lock_id(log_dirs: Iterable[Path]) -> str:
    """Returns a hash that identifies the log dirs' lock files within this boot of this machine. Blocks.

    Only one process can hold these locks, so a process with the same hash as its predecessor proves
    that the predecessor has ended. Nothing on the disk could prove that, because a copy of the disk
    has the same contents.
    """
    # Without a boot id (outside Linux), only the host name tells a cloned machine apart.
    boot_id = _BOOT_ID.read_text() if exists(_BOOT_ID) else ""
    locks = [(path / ".lock").stat() for path in log_dirs]
    identity = (socket.gethostname(), boot_id, sorted((lock.st_dev, lock.st_ino) for lock in locks))
    return hashlib.sha256(repr(identity).encode()).hexdigest()
