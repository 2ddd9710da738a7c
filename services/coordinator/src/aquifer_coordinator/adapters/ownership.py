"""Claims shards, and runs the loops of those that this process owns."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from typing import Final, Self

import structlog
from aquifer_core.errors import AquiferError, NotLeaderError
from aquifer_core.ids import KafkaUuid
from aquifer_core.journal.store import JournalStore, Lease, ShardInfo, Shards
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_coordinator.domain.shard import Shard, ShardPorts

logger = structlog.get_logger(__name__)

_CLAIM_S: Final = 1.0
_MIRROR_S: Final = 1.0
_CHECKPOINT_S: Final = 30.0
_IDLE_S: Final = 10.0
_RETRY_S: Final = 0.5
_LEAVE_S: Final = 5.0


class _Owned:
    """One term of a shard. `shard` is None until the journal is replayed."""

    def __init__(self, info: ShardInfo, ports: ShardPorts, on_lost: Callable[[], None]) -> None:
        self.info = info
        self.shard: Shard | None = None
        self.is_lost = False
        self._ports = ports
        self._on_lost = on_lost
        self._writer = self._loop("journal", self._write, _IDLE_S)
        self._checkpoints = self._loop("checkpoints", self._checkpoint, _CHECKPOINT_S)
        self._mirror = self._loop("mirror", self._write_mirror, _MIRROR_S)
        self._running = AsyncExitStack()

    async def start(self) -> None:
        for loop in (self._writer, self._checkpoints, self._mirror):
            await self._running.enter_async_context(loop)

    async def stop(self) -> None:
        """The mirror gets what was written, which a database that went back may lack."""
        shard, self.shard = self.shard, None
        await self._running.aclose()
        if shard is not None:
            shard.close()
            with suppress(AquiferError, TimeoutError):
                async with asyncio.timeout(_LEAVE_S):
                    await shard.journal.mirror()

    async def _write(self) -> None:
        if self.shard is None:
            shard = Shard(
                self.info,
                self._ports,
                write_soon=self._writer.wake,
                checkpoint_soon=self._checkpoints.wake,
            )
            await shard.take_over()
            self.shard = shard
            logger.info("shard_owned", shard=self.info.shard, term=self.info.term)
        await self.shard.journal.write()

    async def _checkpoint(self) -> None:
        if self.shard is not None:
            await self.shard.journal.checkpoint()

    async def _write_mirror(self) -> None:
        if self.shard is not None:
            await self.shard.journal.mirror()

    def _loop(
        self, name: str, body: Callable[[], Awaitable[None]], interval_s: float
    ) -> SupervisedLoop:
        async def run() -> None:
            try:
                if not self.is_lost:
                    await body()
            except NotLeaderError as error:
                logger.warning("shard_lost", shard=self.info.shard, error=error.message)
                self.is_lost = True
                if self.shard is not None:
                    self.shard.close()
                self._on_lost()

        return SupervisedLoop(
            f"coordinator {name}", run, interval_s=interval_s, backoff_max_s=_RETRY_S
        )


class Ownership:
    """An async context manager. A process without a shard is a standby."""

    def __init__(
        self, store: JournalStore, ports_of: Callable[[str], ShardPorts], address: Callable[[], str]
    ) -> None:
        """`ports_of` takes the cluster id."""
        self._store = store
        self._ports_of = ports_of
        self._address = address
        self._id = str(KafkaUuid.random())
        self._owned: dict[int, _Owned] = {}
        self._claims = SupervisedLoop(
            "coordinator leases", self._claim, interval_s=_CLAIM_S, backoff_max_s=_CLAIM_S
        )

    async def __aenter__(self) -> Self:
        await self._claims.__aenter__()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._claims.__aexit__()
        for number in tuple(self._owned):
            with suppress(AquiferError):
                await self._give_up(number)

    def shard(self, number: int) -> Shard:
        """Raises `NotLeaderError` unless this process serves the shard."""
        owned = self._owned.get(number)
        if owned is None or owned.shard is None or owned.is_lost:
            # A broker may know of a new shard first.
            if owned is None:
                self._claims.wake()
            raise NotLeaderError(f"this coordinator does not serve shard {number}")
        return owned.shard

    async def _claim(self) -> None:
        for number in [number for number, each in self._owned.items() if each.is_lost]:
            await self._give_up(number)
        shards = await self._store.claim(self._id, self._address())
        for info in shards.shards:
            await self._follow(shards, info)

    async def _follow(self, shards: Shards, info: ShardInfo) -> None:
        owned = self._owned.get(info.shard)
        if owned is not None and owned.info.term != info.term:
            await self._owned.pop(info.shard).stop()
            owned = None
        if owned is None and info.owner == self._id:
            ports = self._ports_of(shards.cluster_id)
            owned = self._owned[info.shard] = _Owned(info, ports, self._claims.wake)
            await owned.start()
        if owned is not None and owned.shard is not None:
            owned.shard.advance(shards.wal_epoch, shards.wal_floor)

    async def _give_up(self, number: int) -> None:
        """A term is never continued with other memory, so it stays here until its lease has ended."""
        owned = self._owned[number]
        owned.is_lost = True
        await owned.stop()
        await self._store.release(Lease(number, owned.info.term))
        del self._owned[number]
