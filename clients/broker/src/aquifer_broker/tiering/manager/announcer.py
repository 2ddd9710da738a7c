"""Announces hosted partitions to the manager in the background, off the produce and fetch paths."""

import asyncio
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import islice
from typing import Final

import structlog
from aquifer_core.errors import AquiferError, ErrorReason, RemoteResourceNotFoundError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.remote_log.partition_role import PartitionRole
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.tiering.manager.announcement import Announcement, difference
from aquifer_broker.tiering.manager.client import ManagerClient, Registration

logger = structlog.get_logger(__name__)

_INTERVAL_S: Final = 1.0
_BACKOFF_MAX_S: Final = 2.0
_ROLES_PER_CALL: Final = 500
_ROLLED_PER_CALL: Final = 5_000
# The manager responds only after recording each partition's deletion in metadata.
_DELETIONS_PER_CALL: Final = 50
# Changes are announced immediately; a periodic full comparison catches missed ones.
_COMPARE_INTERVAL_S: Final = 30.0
_COMPARED_PER_S: Final = 10
_TRIES: Final = 3
_FLUSH_WAIT_S: Final = 5.0


class Announcer:
    """Keeps the manager's view of this broker's partitions up to date.

    Every run compares the hosted partitions with those last announced (`_announced`) and sends the
    difference, which recovers from lost messages and manager restarts. A partition is *stopped*
    when it is no longer hosted or tiered here. Enter `loop` to run it.

    Args:
        broker_log_address: `host:port` of this broker's BrokerLogService, read at each
            registration.
        hosted: Returns this broker's tiered partitions among the given ones, or all of them for
            None.
        delete_when_stopped: Whether the remote data of an announced partition is deleted, because
            its tiering ended (`remote.log.delete.on.disable`).
        are_deletions_recorded: Whether the cluster's metadata marks remote partitions when it
            deletes their topic or ends its tiering. The manager is then only prompted to look.
    """

    def __init__(
        self,
        manager: ManagerClient,
        *,
        broker_log_address: Callable[[], str],
        hosted: Callable[[Collection[TopicIdPartition] | None], Iterable[PartitionRole]],
        delete_when_stopped: Callable[[PartitionRole], bool],
        are_deletions_recorded: bool = False,
    ) -> None:
        self._manager = manager
        self._broker_log_address = broker_log_address
        self._hosted = hosted
        self._delete_when_stopped = delete_when_stopped
        self._are_deletions_recorded = are_deletions_recorded
        self._registration: Registration | None = None
        self._announced: dict[TopicIdPartition, PartitionRole] = {}
        # The next four fields hold what has yet to be sent.
        self._changed: set[TopicIdPartition] = set()  # The role or the config may have changed.
        self._rolled: set[TopicIdPartition] = set()  # A segment has rolled.
        self._deletions: set[TopicIdPartition] = set()  # The remote data must be deleted.
        self._log_starts: dict[TopicIdPartition, tuple[int, int]] = {}  # (leader epoch, offset)
        self._copy_rate: int | None = None  # In bytes per second; None if there is no limit.
        self._announced_copy_rate: int | None = None
        # The monotonic times of the next heartbeat, and of the next comparison of all partitions.
        self._heartbeat_due_s = 0.0
        self._compare_due_s = 0.0
        self.loop = SupervisedLoop(
            "manager announcements",
            self.run_once,
            interval_s=_INTERVAL_S,
            backoff_max_s=_BACKOFF_MAX_S,
        )

    @property
    def registered(self) -> bool:
        """Whether the manager knew this broker at the last call."""
        return self._registration is not None

    def changed(self, topic_id_partition: TopicIdPartition | None = None) -> None:
        """Schedule a check for changes to one hosted partition, or to all."""
        if topic_id_partition is None:
            self._compare_due_s = 0.0
        else:
            self._changed.add(topic_id_partition)
        self.loop.wake()

    def rolled(self, topic_id_partition: TopicIdPartition) -> None:
        """Reports a rolled segment with an immediate heartbeat.

        A partition that is not announced yet needs no report, because its announcement will make
        the manager look at it.
        """
        if topic_id_partition in self._announced:
            self._rolled.add(topic_id_partition)
            self.loop.wake()

    def limit_copies(self, bytes_per_second: int | None) -> None:
        """Sets the rate at which the manager copies this broker's segments; None: no limit."""
        if bytes_per_second != self._copy_rate:
            self._copy_rate = bytes_per_second
            self.loop.wake()

    def delete_remote(self, topic_id_partition: TopicIdPartition) -> None:
        """Requests the deletion of a deleted topic's remote data."""
        self._deletions.add(topic_id_partition)
        self.changed(topic_id_partition)

    def log_start_raised(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int, log_start_offset: int
    ) -> None:
        """Reports a raised log start, so that the manager deletes the segments below it."""
        self._log_starts[topic_id_partition] = (leader_epoch, log_start_offset)
        self.loop.wake()

    async def flush_log_starts(self) -> None:
        """Sends the pending log starts before a shutdown, while this broker is still the leader.

        The manager accepts a log start only from a leader. Without this call, read replicas would
        serve the deleted records until the partition has a leader again.
        """
        try:
            async with asyncio.timeout(_FLUSH_WAIT_S):
                await self._raise_log_starts()
        except (AquiferError, TimeoutError) as error:
            logger.warning("log_starts_not_announced", error=repr(error))

    async def run_once(self) -> None:
        """Registers if needed and sends all pending changes.

        If the manager has forgotten this broker, it registers again and starts over, for up to
        `_TRIES` attempts.

        Raises:
            AquiferError: The manager did not respond or refused; the next run sends the rest.
        """
        for _ in range(_TRIES):
            try:
                await self._register()
                await self._heartbeat()
                await self._announce()
                await self._raise_log_starts()
            except RemoteResourceNotFoundError as error:
                if error.reason is not ErrorReason.BROKER_NOT_FOUND:
                    raise
                logger.info("manager_forgot_broker", error=error.message)
                self._registration = None
            else:
                return

    async def _register(self) -> None:
        """Registers with the manager, unless this broker is registered with the current instance."""
        if self._registration is not None and not self._manager.has_moved:
            return
        self._registration = None
        registration = await self._manager.register(self._broker_log_address(), self._copy_rate)
        self._announced_copy_rate = None
        # Announce everything: the manager may not know this broker, and repeats are harmless.
        self._announced.clear()
        self._compare_due_s = 0.0
        self._registration = registration
        self._heartbeat_due_s = _due_s(registration.lease_ms)
        logger.info(
            "registered_with_manager",
            manager=registration.manager_incarnation,
            lease_ms=registration.lease_ms,
        )

    async def _announce(self) -> None:
        """Compares hosted partitions with the announced ones, and sends the difference.

        It normally compares only the partitions in `_changed`. It compares all partitions
        periodically, and in the call after a failure.
        """
        # Reset first, so that a change during the calls below triggers another comparison.
        changed, self._changed = self._changed, set()
        if time.monotonic() >= self._compare_due_s:
            pause_s = max(_COMPARE_INTERVAL_S, len(self._announced) / _COMPARED_PER_S)
            self._compare_due_s = time.monotonic() + pause_s
            changes = difference(self._hosted(None), self._announced)
        elif changed:
            announced = {tip: self._announced[tip] for tip in changed if tip in self._announced}
            changes = difference(self._hosted(changed), announced)
        else:
            return
        try:
            await self._send(changes)
        except BaseException:
            self._compare_due_s = 0.0
            raise

    async def _send(self, changes: Announcement) -> None:
        """Sends stopped partitions, new roles and changed configs in batches, and then deletions."""
        await self._stop(changes.stopped)
        for start in range(0, len(changes.roles), _ROLES_PER_CALL):
            roles = changes.roles[start : start + _ROLES_PER_CALL]
            await self._manager.announce(roles)
            self._note(roles)
        configs = iter(changes.configs.items())
        while batch := dict(islice(configs, _ROLES_PER_CALL)):
            await self._manager.change_configs(batch)
        self._note(changes.configured)
        # Last, because it fails while metadata is unavailable and must not block the rest.
        await self._delete()

    def _note(self, roles: Sequence[PartitionRole]) -> None:
        """Record the announced snapshot; later changes go into the next announcement."""
        self._announced |= {role.topic_id_partition: role for role in roles}

    async def _stop(self, gone: Sequence[PartitionRole]) -> None:
        """Tells the manager that partitions have stopped, and queues any deletion of their remote data."""
        self._deletions |= {
            role.topic_id_partition for role in gone if self._delete_when_stopped(role)
        }
        stopped = [role.topic_id_partition for role in gone]
        # Deleted partitions are stopped here too, so that their tasks and gauges do not wait for the slower deletions.
        for start in range(0, len(stopped), _ROLES_PER_CALL):
            await self._stop_some(stopped[start : start + _ROLES_PER_CALL], delete_remote=False)

    async def _delete(self) -> None:
        """Asks the manager to delete the remote data of queued partitions that are no longer hosted."""
        hosted = {role.topic_id_partition for role in self._hosted(self._deletions)}
        deletions = sorted(self._deletions - hosted)
        if deletions and self._are_deletions_recorded:
            # Metadata has marked these partitions already, and an empty list prompts the manager to
            # look for such marks. Naming the partitions would cost a write each, and a late write
            # could record a topic again after metadata has forgotten it.
            await self._manager.stop((), delete_remote=True)
            self._deletions.difference_update(deletions)
            return
        for start in range(0, len(deletions), _DELETIONS_PER_CALL):
            batch = deletions[start : start + _DELETIONS_PER_CALL]
            await self._stop_some(batch, delete_remote=True)
            self._deletions -= set(batch)

    async def _stop_some(self, some: Sequence[TopicIdPartition], *, delete_remote: bool) -> None:
        await self._manager.stop(some, delete_remote=delete_remote)
        for tip in some:
            self._announced.pop(tip, None)

    async def _raise_log_starts(self) -> None:
        for tip, (leader_epoch, offset) in list(self._log_starts.items()):
            await self._manager.delete_records(tip, leader_epoch, offset)
            if self._log_starts.get(tip) == (leader_epoch, offset):
                del self._log_starts[tip]

    async def _heartbeat(self) -> None:
        """Sends a heartbeat if one is due, or if there are rolled segments or a new copy rate to report."""
        rate = self._copy_rate
        is_new_rate = rate != self._announced_copy_rate
        if not (self._rolled or is_new_rate) and time.monotonic() < self._heartbeat_due_s:
            return
        # Partitions beyond the limit, and those that roll during the call, go with the next heartbeat.
        rolled = set(islice(self._rolled, _ROLLED_PER_CALL))
        self._rolled -= rolled
        try:
            lease_ms = await self._manager.heartbeat(rolled, rate)
        except BaseException:
            self._rolled |= rolled
            raise
        self._heartbeat_due_s = _due_s(lease_ms)
        self._announced_copy_rate = rate


def _due_s(lease_ms: int) -> float:
    return time.monotonic() + lease_ms / 3000
