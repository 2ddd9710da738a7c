"""Wakes watchers on a change: directly in this process, by NOTIFY in others.

Notifications are only hints: watchers also poll (`watch_poll`), so a lost one only adds latency. They are
sent after the commit, batched, at most twenty per second and on a separate connection, because NOTIFY takes a
database-wide lock at commit.
"""

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import AsyncExitStack
from typing import Self

import psycopg
import structlog
from aquifer_core.errors import ErrorReason, RemoteStorageUnavailableError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.upgrade import previous_release
from aquifer_rpc.process.supervised import SupervisedLoop
from psycopg import sql

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.error_text import describe
from aquifer_metadata.adapters.postgres.engine.session import detect_pooler, probe_from_server

logger = structlog.get_logger(__name__)

CLUSTER = "cluster"
"""Key of changes of the cluster metadata."""

_GATHER_S = 0.005  # how long changes are batched into one notification
_PAUSE_S = 0.05  # minimum interval between notifications

CHANNEL = "aquifer_metadata_change"
_MAX_PAYLOAD_BYTES = 7900
_ANY = "*"


def partition_signal(tip: TopicIdPartition) -> str:
    """Key of changes of a partition's remote segments."""
    return f"{tip.topic_id}:{tip.partition}"


class ChangeSignal:
    """Carries hints about changes between the replicas of the service.

    A hint is a *key* that names what has changed. The key `_ANY` means that anything may have
    changed.

    Attributes:
        is_listening: The other replicas' hints arrive. They do not behind a transaction pooler, or
            during an outage.
    """

    def __init__(self, database: Database) -> None:
        """Does no I/O."""
        self.is_listening = False
        self._database = database
        self._sent_s = float("-inf")  # monotonic time of the last notification
        # Key -> the events of this process's subscriptions to that key.
        self._waiting: dict[str, set[asyncio.Event]] = defaultdict(set)
        # Callbacks that are told every signalled key.
        self._followers: list[Callable[[str], None]] = []
        # The loop that polls for missed changes. It is woken when anything may have changed.
        self._poll: SupervisedLoop | None = None
        # Keys that have changed here, and are yet to be sent to the other replicas.
        self._unsent: set[str] = set()
        self._sender = SupervisedLoop("change sender", self._send, interval_s=10.0)
        self._listener = SupervisedLoop(
            "change listener", self._listen, interval_s=0.1, backoff_max_s=2.0
        )
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        await self._stack.enter_async_context(self._sender)
        await self._stack.enter_async_context(self._listener)
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        await self._stack.aclose()

    def changed(self, key: str) -> None:
        """Signals that a change to `key` was committed."""
        self._wake([key])
        self._unsent.add(key)
        self._sender.wake()

    def subscribe(self, key: str) -> Subscription:
        """Context manager that subscribes to changes of a key."""
        return Subscription(self._waiting, key)

    def follow(self, follower: Callable[[str], None]) -> None:
        """Calls `follower` with the key of each signalled change. It must also poll for missed changes."""
        self._followers.append(follower)

    async def poll_with(self, loop: SupervisedLoop) -> None:
        """Runs the polling loop until this signal is closed, and wakes it whenever notifications
        were lost. Idempotent.
        """
        if self._poll is None:
            self._poll = loop
            await self._stack.enter_async_context(loop)

    def _wake(self, keys: Iterable[str]) -> None:
        """Wakes this process's subscribers of the keys, and tells its followers."""
        for key in keys:
            if key == _ANY:
                self._wake_everybody()
            for event in self._waiting.get(key, ()):
                event.set()
            for follower in self._followers:
                follower(key)

    def _wake_everybody(self) -> None:
        for events in self._waiting.values():
            for event in events:
                event.set()
        if self._poll is not None:
            self._poll.wake()

    async def _send(self) -> None:
        """Sends the unsent keys in one notification, after a short pause in which more can gather.

        If they do not fit in a notification, `_ANY` is sent instead.
        """
        if not self._unsent:
            return
        await asyncio.sleep(max(_GATHER_S, self._sent_s + _PAUSE_S - time.monotonic()))
        keys, self._unsent = self._unsent, set()
        payload = " ".join(sorted(keys))
        if len(payload.encode()) > _MAX_PAYLOAD_BYTES:
            payload = _ANY
        self._sent_s = time.monotonic()
        await self._database.notify(CHANNEL, payload)

    async def _listen(self) -> None:
        """Follows the other replicas' notifications until the connection fails."""
        try:
            await self._follow_notifications()
        except psycopg.OperationalError as error:
            raise RemoteStorageUnavailableError(
                f"the database is unavailable: {describe(error)}",
                reason=ErrorReason.DATABASE_UNAVAILABLE,
            ) from error
        finally:
            self.is_listening = False

    async def _follow_notifications(self) -> None:
        """Listens on a connection of its own, and wakes the subscribers of each notified key.

        Behind a transaction pooler it cannot listen, and waits until it is cancelled.
        """
        async with await self._database.connector.connect(autocommit=True) as connection:
            if await detect_pooler(connection, self._database.options.pooling):
                # LISTEN would stay on a server connection that other clients reuse.
                logger.info("transaction_pooling", changes_of_other_replicas="polled")
                await connection.close()
                await asyncio.Event().wait()
            await probe_from_server(connection)
            await connection.execute(
                sql.SQL("LISTEN {} -- {}").format(
                    sql.Identifier(CHANNEL), sql.SQL(previous_release.LISTEN_COMMENT)
                )
            )
            self.is_listening = True
            # Notifications sent while disconnected are lost, so every subscriber must look.
            self._wake([_ANY])
            async for notification in connection.notifies():
                self._wake(notification.payload.split())


class Subscription:
    """Latches a change until it is awaited."""

    def __init__(self, waiting: dict[str, set[asyncio.Event]], key: str) -> None:
        self._waiting = waiting
        self._key = key
        self._event = asyncio.Event()

    def __enter__(self) -> Self:
        self._waiting[self._key].add(self._event)
        return self

    def __exit__(self, *exc_info: object) -> None:
        events = self._waiting[self._key]
        events.discard(self._event)
        if not events:
            del self._waiting[self._key]

    async def wait(self, at_most_s: float | None = None) -> None:
        """Waits for a change since the last call, or the timeout."""
        try:
            async with asyncio.timeout(at_most_s):
                await self._event.wait()
        except TimeoutError:
            return
        finally:
            self._event.clear()
