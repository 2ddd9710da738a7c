"""Local and remote sizes of a topic."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from aquifer.manager.v1 import remote_log_manager_service_pb2 as pb
from aquifer_client.services.manager import ManagerServiceClient
from aquifer_rpc.channel import Channel, connect
from rich.table import Table

from aquifer_standalone.stack import Stack

_POLL_S = 0.3
_CALL_S = 10.0
_MIB = 1024 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionTiers:
    """One partition: its offsets, and its bytes in each tier."""

    partition: int
    leader: int
    log_start_offset: int
    local_log_start_offset: int
    highest_remote_offset: int
    log_end_offset: int
    copy_lag_bytes: int
    local_bytes: int
    remote_bytes: int
    remote_objects: int


class TierWatch(ABC):
    """Monitors a topic's partitions and their objects in the bucket."""

    def __init__(self, stack: Stack, topic: str, partitions: int) -> None:
        self._stack = stack
        self._topic = topic
        self._partitions = partitions

    @abstractmethod
    async def read(self) -> list[PartitionTiers]:
        """The partitions that are known, by number."""

    async def until(
        self, done: Callable[[list[PartitionTiers]], bool], *, timeout_s: float
    ) -> AsyncIterator[list[PartitionTiers]]:
        """Yields the partitions' state at each poll, until all partitions are known and `done` accepts them.

        Raises:
            TimeoutError: `done` did not accept them in time.
        """
        deadline = asyncio.get_running_loop().time() + timeout_s
        while True:
            tiers = await self.read()
            yield tiers
            if len(tiers) == self._partitions and done(tiers):
                return
            if asyncio.get_running_loop().time() > deadline:
                raise TimeoutError(
                    f"{self._topic}: tiering timed out after {timeout_s:.0f} s: {tiers}"
                )
            await asyncio.sleep(_POLL_S)

    def stored(self) -> dict[int, tuple[int, int]]:
        """Returns the bytes and the number of objects in the bucket, by partition number."""
        totals: dict[int, tuple[int, int]] = {}
        for key, size_bytes in self._stack.object_sizes(f"{self._topic}-").items():
            # The second part of an object's key is its partition.
            partition = int(key.split("/")[1])
            size, count = totals.get(partition, (0, 0))
            totals[partition] = (size + size_bytes, count + 1)
        return totals


class ManagerTierWatch(TierWatch):
    """Reads the manager's view, the brokers' directories and the bucket."""

    def __init__(self, stack: Stack, topic: str, partitions: int, channel: Channel) -> None:
        super().__init__(stack, topic, partitions)
        self._manager = ManagerServiceClient(channel, deadline_s=_CALL_S)

    @classmethod
    @asynccontextmanager
    async def open(cls, stack: Stack, topic: str, partitions: int) -> AsyncIterator[Self]:
        """A watch of a topic of the stack."""
        async with connect([stack.address("manager")]) as channel:
            yield cls(stack, topic, partitions, channel)

    async def read(self) -> list[PartitionTiers]:
        """The partitions that the manager knows, by number."""
        states = await self._states()
        stored = await asyncio.to_thread(self.stored)
        tiers = [self._tiers(state, stored) for state in states]
        return sorted(tiers, key=lambda tier: tier.partition)

    async def _states(self) -> list[pb.PartitionState]:
        return [state async for state in self._manager.partition_states(self._topic)]

    def _tiers(
        self, state: pb.PartitionState, stored: dict[int, tuple[int, int]]
    ) -> PartitionTiers:
        """Combines the manager's state of a partition with its sizes on the leader's disk and in the bucket.

        `stored` has the bytes and the number of objects in the bucket, by partition.
        """
        partition = state.topic_id_partition.partition
        size, objects = stored.get(partition, (0, 0))
        folder = self._stack.log_dir(state.leader_broker_id) / f"{self._topic}-{partition}"
        return PartitionTiers(
            partition=partition,
            leader=state.leader_broker_id,
            log_start_offset=state.log_start_offset,
            local_log_start_offset=_first_local_offset(folder, state.local_log_start_offset),
            highest_remote_offset=state.highest_remote_offset,
            log_end_offset=state.log_end_offset,
            copy_lag_bytes=state.copy_lag_bytes,
            local_bytes=log_bytes(folder),
            remote_bytes=size,
            remote_objects=objects,
        )


def _first_local_offset(folder: Path, reported: int) -> int:
    """Returns the local log start. It consults the files too, because the manager's value may be seconds old."""
    return max(reported, min((int(file.stem) for file in folder.glob("*.log")), default=0))


def log_bytes(folder: Path) -> int:
    """Size of the segments in a partition's directory."""
    total = 0
    for file in folder.glob("*.log"):
        try:
            total += file.stat().st_size
        except FileNotFoundError:  # dropped by local retention meanwhile
            continue
    return total


def tiers_table(title: str, tiers: list[PartitionTiers]) -> Table:
    """A table of partitions with a total."""
    table = Table(title=title, show_footer=True)
    local, remote = sum(t.local_bytes for t in tiers), sum(t.remote_bytes for t in tiers)
    objects = sum(t.remote_objects for t in tiers)
    for header, footer in (
        ("partition", "total"),
        ("broker", ""),
        ("log start", ""),
        ("local start", ""),
        ("remote up to", ""),
        ("log end", ""),
        ("broker disk", f"{local / _MIB:,.1f} MiB"),
        ("object store", f"{remote / _MIB:,.1f} MiB"),
        ("objects", f"{objects:,}"),
    ):
        table.add_column(header, footer, justify="right")
    for t in tiers:
        offsets = (
            t.log_start_offset,
            t.local_log_start_offset,
            t.highest_remote_offset,
            t.log_end_offset,
        )
        table.add_row(
            str(t.partition),
            str(t.leader),
            *(f"{offset:,}" for offset in offsets),
            f"{t.local_bytes / _MIB:,.1f} MiB",
            f"{t.remote_bytes / _MIB:,.1f} MiB",
            f"{t.remote_objects:,}",
        )
    return table
