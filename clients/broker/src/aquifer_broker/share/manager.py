"""The share sessions and share partitions of a broker (share groups, KIP-932).

A *share partition* (`share` in the code) is one group's delivery state in one partition. A session
*attaches* to it in order to fetch from it, which first *loads* the state from the store. A share
partition is *stale*, and must be replaced, once its leader epoch has ended or the store has failed.
"""

import asyncio
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

import structlog
from aquifer_core.bounds.coordination import SHARE_PARTITIONS, SHARE_SESSION_PARTITIONS
from aquifer_core.cluster_metadata.groups import GroupStateStore
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.config.definitions import INT_MAX
from aquifer_core.errors import NotLeaderError
from aquifer_core.ports import Clock
from kio.schema.errors import ErrorCode

from aquifer_broker.coordination.assigned.assignors import PartitionKey
from aquifer_broker.coordination.assigned.values import GroupError
from aquifer_broker.coordination.group_configs import GroupConfigs
from aquifer_broker.coordination.limits import check
from aquifer_broker.hosting.hosted_partitions import HostedPartitions
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.protocol.client import Client
from aquifer_broker.share.partition import InitialOffset, SharePartition
from aquifer_broker.share.window import Acknowledgement, DeliverySettings

logger = structlog.get_logger(__name__)

OPEN_EPOCH: Final = 0
CLOSE_EPOCH: Final = -1
_CONCURRENT_LOADS: Final = 8
_NOT_LED: Final = "this broker does not lead the partition; refresh metadata"


@dataclass(slots=True, eq=False)
class ShareSession:
    """A member's fetch context, which ends with its connection.

    Attributes:
        epoch: Expected in the next request.
        fetching: The partitions to fetch, least recently served first.
        attached: Share partitions in which the member may hold records.
        loading: Attachments in progress, which can outlast a request.
    """

    group_id: str
    member_id: str
    client: Client
    epoch: int = 1
    fetching: dict[PartitionKey, None] = field(default_factory=dict)
    attached: dict[PartitionKey, SharePartition] = field(default_factory=dict)
    loading: dict[PartitionKey, asyncio.Task[None]] = field(default_factory=dict)

    @property
    def size(self) -> int:
        """The number of partitions that it keeps in memory."""
        return max(len(self.fetching), len(self.attached))

    def forget(self, key: PartitionKey) -> None:
        """Stops fetching a partition; the member may still acknowledge its records."""
        self.fetching.pop(key, None)
        self.loading.pop(key, None)


class ShareManager:
    """Keeps a share partition in memory while a session is attached to it."""

    def __init__(
        self,
        *,
        partitions: HostedPartitions,
        store: GroupStateStore,
        configs: GroupConfigs,
        clock: Clock,
        max_sessions: int,
    ) -> None:
        self._hosted = partitions
        self._store = store
        self._configs = configs
        self._clock = clock
        self._max_sessions = max_sessions
        self._sessions: dict[tuple[str, str], ShareSession] = {}  # By group id and member id.
        # By group id and partition.
        self._partitions: dict[tuple[str, PartitionKey], SharePartition] = {}
        self._loads = asyncio.Semaphore(_CONCURRENT_LOADS)
        # A failed load is not logged here, because the session's next request returns the error.
        self._load_tasks = TaskOwner(on_failure=lambda _: None)

    def now_ms(self) -> int:
        """The monotonic time by which locks expire."""
        return int(self._clock.monotonic_s() * 1000)

    def settings(self, group_id: str) -> DeliverySettings:
        """A group's current delivery settings."""
        return DeliverySettings(
            lock_ms=self._configs.value(group_id, "share.record.lock.duration.ms"),
            delivery_limit=self._configs.value(group_id, "share.delivery.count.limit"),
            max_locks=self._configs.value(group_id, "share.partition.max.record.locks"),
        )

    def session(
        self,
        group_id: str,
        member_id: str,
        epoch: int,
        client: Client,
        fetched: Collection[PartitionKey] = (),
    ) -> ShareSession:
        """Opens a member's share session if `epoch` is 0, or continues it and advances its epoch.

        `fetched` are the partitions that the request adds. Reopening a session keeps the member's
        locks.

        Raises:
            GroupError: A limit is reached, the session does not exist, or the epoch is wrong.
        """
        session = self._sessions.get((group_id, member_id))
        self._check_room(session, fetched, is_opening=epoch == OPEN_EPOCH)
        if epoch == OPEN_EPOCH:
            if session is None and len(self._sessions) >= self._max_sessions:
                raise GroupError(
                    ErrorCode.share_session_limit_reached,
                    "too many share sessions; raise group.share.max.share.sessions",
                )
            session = ShareSession(
                group_id, member_id, client, attached=session.attached if session else {}
            )
            self._sessions[group_id, member_id] = session
        elif session is None:
            raise GroupError(ErrorCode.share_session_not_found, "open a session with epoch 0")
        elif epoch in (session.epoch, CLOSE_EPOCH):
            session.epoch = session.epoch % INT_MAX + 1  # It wraps to 1.
            session.client = client
        else:
            raise GroupError(ErrorCode.invalid_share_session_epoch, f"expected {session.epoch}")
        return session

    def _check_room(
        self, session: ShareSession | None, fetched: Collection[PartitionKey], *, is_opening: bool
    ) -> None:
        """Raises if adding `fetched` would exceed the partition limit of a session, or of all sessions.

        A session has two sets of partitions, `fetching` and `attached`, and its size is that of the
        larger set. `fetched` would join both. Reopening a session (`is_opening`) first clears
        `fetching`. A session that does not grow is never refused.
        """
        old_size, new_size = 0, len(fetched)
        if session is not None:
            old_size = session.size
            still_fetching = {} if is_opening else session.fetching
            new_size = max(
                len(known) + sum(key not in known for key in fetched)
                for known in (still_fetching, session.attached)
            )
        if new_size > old_size:
            code = ErrorCode.share_session_limit_reached
            check(SHARE_SESSION_PARTITIONS, new_size, code)
            total = sum(session.size for session in self._sessions.values())
            check(SHARE_PARTITIONS, total + new_size - old_size, code)

    def not_led(self, keys: Iterable[PartitionKey]) -> dict[PartitionKey, GroupError]:
        """The errors of the partitions that this broker does not lead, found without starting a load."""
        leaders = ((key, self._hosted.leader_or_home(*key)) for key in keys)
        return {
            key: GroupError(code, _NOT_LED) for key, code in leaders if isinstance(code, ErrorCode)
        }

    async def attach(
        self,
        session: ShareSession,
        keys: Sequence[PartitionKey],
        initial_offset: InitialOffset,
        timeout_s: float,
    ) -> dict[PartitionKey, asyncio.Task[None]]:
        """Attaches a session to partitions, and waits up to `timeout_s` for them to load.

        A partition that is already attached and ready needs no load. Returns the tasks of the loads
        that have finished, including failed ones. Slower loads continue, and a later call returns
        them.
        """
        loading = session.loading
        for key in keys:
            share = session.attached.get(key)
            if key not in loading and (share is None or not share.is_ready):
                loading[key] = self._load_tasks.start(self._load(session, key, initial_offset))
        if tasks := [loading[key] for key in keys if key in loading]:
            await asyncio.wait(tasks, timeout=timeout_s)
        return {key: loading.pop(key) for key in keys if key in loading and loading[key].done()}

    async def _load(
        self, session: ShareSession, key: PartitionKey, initial_offset: InitialOffset
    ) -> None:
        """Attaches a session to a share partition, and loads its state.

        If a cached instance turns out to be stale, this tries once more with a new one.
        """
        async with self._loads:
            was_cached = (session.group_id, key) in self._partitions
            try:
                await self._attach(session, key).load(initial_offset)
            except NotLeaderError:
                if not was_cached:
                    raise
                await self._attach(session, key).load(initial_offset)

    async def acknowledge(
        self, session: ShareSession, key: PartitionKey, acknowledgements: Sequence[Acknowledgement]
    ) -> None:
        """Applies a partition's acknowledgements durably."""
        self._leader(key)
        share = self._partitions.get((session.group_id, key))
        if share is None or not share.is_ready:
            raise GroupError(ErrorCode.invalid_record_state, "the member holds no records here")
        share.window.acknowledge(session.member_id, acknowledgements, self.now_ms())
        await share.save()

    async def close(self, session: ShareSession) -> None:
        """Ends a session and releases its records."""
        self._end(session)
        await _save(session.attached.values())

    async def sweep(self) -> None:
        """Ends disconnected sessions, expires record locks, and evicts stale or unused partitions.

        It also applies changed group settings. A supervised loop runs this.
        """
        for session in [session for session in self._sessions.values() if session.client.gone]:
            self._end(session)
        group_ids = {group_id for group_id, _ in self._partitions}
        settings = {group_id: self.settings(group_id) for group_id in group_ids}
        for (group_id, _), share in self._partitions.items():
            share.window.settings = settings[group_id]
            share.window.expire(self.now_ms())
        await _save(self._partitions.values())
        used = {share for session in self._sessions.values() for share in session.attached.values()}
        # Keep the partitions that are in use or have unsaved changes, unless they are stale.
        self._partitions = {
            key: share
            for key, share in self._partitions.items()
            if not share.is_stale and (share in used or (share.is_ready and share.is_dirty))
        }

    def _attach(self, session: ShareSession, key: PartitionKey) -> SharePartition:
        """Attaches a session to the group's share partition, which is created if missing or stale."""
        group_id = session.group_id
        share = self._partitions.get((group_id, key))
        if share is None or share.is_stale:
            share = SharePartition(
                group_id, self._leader(key), self._store, self.settings(group_id)
            )
        self._partitions[group_id, key] = session.attached[key] = share
        return share

    def _leader(self, key: PartitionKey) -> Partition:
        hosted = self._hosted.leader_or_home(*key)
        if isinstance(hosted, ErrorCode):
            raise GroupError(hosted, _NOT_LED)
        return hosted

    def _end(self, session: ShareSession) -> None:
        if self._sessions.get((session.group_id, session.member_id)) is session:
            del self._sessions[session.group_id, session.member_id]
            session.fetching.clear()
            for share in session.attached.values():
                share.window.release(session.member_id)


async def _save(shares: Iterable[SharePartition]) -> None:
    """Stores the changes of share partitions, such as released records, and only logs failures.

    After a failed write the partition is reloaded, which releases all its records anyway.
    """
    writes = [share.save() for share in shares if share.is_ready and share.is_dirty]
    for failure in await asyncio.gather(*writes, return_exceptions=True):
        if failure is not None:
            logger.warning("share_state_not_saved", error=str(failure))
