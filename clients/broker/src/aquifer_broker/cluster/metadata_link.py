"""Keeps this broker registered and its view of the cluster current."""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import AsyncExitStack, aclosing
from dataclasses import replace
from typing import Any, Final, Self, cast

import structlog
from aquifer_core.cluster_metadata.topology import HELD_UNTIL, WITHDRAWN_FEATURE, BrokerInfo, Lease
from aquifer_core.errors import (
    AquiferError,
    ErrorReason,
    PreconditionError,
    RemoteResourceNotFoundError,
)
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.id_claim import RENEWALS_PER_LEASE, acquire_id
from aquifer_broker.cluster.ports import ClusterMetadata
from aquifer_broker.cluster.recovery import is_from_replaced_database
from aquifer_broker.cluster.view import ClusterView

logger = structlog.get_logger(__name__)

_ROUND_S: Final = 60.0
_SILENCE_S: Final = 15.0
_HEARD_PRECISION_S: Final = 0.1
_UNREGISTER_S: Final = 2.0
# A stateless broker renews often, so that its shorter lease outlasts as long a stall of the service.
_STATELESS_RENEWAL_S: Final = 1.0


class ClusterWatch:
    """Updates a `ClusterView`. Entering the context waits for the first snapshot."""

    def __init__(
        self, metadata: ClusterMetadata, view: ClusterView, *, on_replaced: Callable[[], None]
    ) -> None:
        """`on_replaced` is called when the database was lost or rolled back: the process must stop."""
        self._on_replaced = on_replaced
        self._metadata = metadata
        self._view = view
        self._needs_snapshot = False
        # Keep the backoff short: this broker cannot lead a partition until it sees the election.
        self.loop = SupervisedLoop("cluster watch", self._follow, interval_s=0.0, backoff_max_s=1.0)
        self._running = AsyncExitStack()

    async def __aenter__(self) -> Self:
        async with AsyncExitStack() as starting:
            await starting.enter_async_context(self.loop)
            while not await self._view.wait_until(lambda: self._view.version > 0, _SILENCE_S):
                logger.warning(
                    "waiting_for_metadata", since_s=round(self.loop.seconds_since_success())
                )
            self._running = starting.pop_all()
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self._running.aclose()

    async def _follow(self) -> None:
        """Opens a stream of cluster updates, and applies them to the view for `_ROUND_S`.

        `loop` then calls this again, and the new stream resumes at the view's version. A call fails
        if the stream is silent for `_SILENCE_S`. If the previous call has failed, this call returns
        after its first update, because `loop` reports a recovery only when a call returns.
        """
        loop = asyncio.get_running_loop()
        ends_s = loop.time() + _ROUND_S
        silence_timeout = asyncio.timeout(_SILENCE_S)

        def postpone_timeout() -> None:
            # The timeout is moved at most once per `_HEARD_PRECISION_S`. Moving it for each topic
            # of a snapshot would fill the event loop with timers.
            is_due = (silence_timeout.when() or 0) < loop.time() + _SILENCE_S - _HEARD_PRECISION_S
            if is_due and not silence_timeout.expired():
                silence_timeout.reschedule(loop.time() + _SILENCE_S)

        from_version = 0 if self._needs_snapshot else self._view.version
        # The cast is safe: every `watch` is an async generator, which has to be closed promptly.
        stream = cast(Any, self._metadata.watch(from_version, on_part=postpone_timeout))
        async with aclosing(stream), silence_timeout:
            async for update in stream:
                if is_from_replaced_database(update, self._view):
                    self._on_replaced()
                    raise PreconditionError("the metadata database was replaced or rolled back")
                if not self._view.can_apply(update):
                    self._needs_snapshot = True
                    raise PreconditionError("a change names an unknown topic; reading a snapshot")
                self._view.apply(update)
                if update.is_snapshot:
                    self._needs_snapshot = False
                if loop.time() >= ends_s or self.loop.failures_in_a_row:
                    return
                postpone_timeout()


class BrokerLease:
    """This broker's registration, renewed while the context is open and ended when it is left.

    A *lease* is a registration that expires unless heartbeats renew it, and the *broker epoch*
    identifies one registration. The broker sends at least three heartbeats in the length of a
    lease. When a lease expires, the metadata service fences the broker and takes its leaderships
    away. The next heartbeat finds the lease *lost*, and the broker registers again under a new
    epoch. If another process has registered the id meanwhile, this broker is *superseded*, which is
    final. A broker with a lease can also be *withdrawn*: it keeps its epoch and its replicas, but
    other brokers take over its work where they can. It withdraws once `set_withdrawn` has named a
    cause and `may_withdraw` agrees, and returns when no cause is left.

    Only the metadata service expires a lease, by the database's clock. A broker that cannot renew
    its lease keeps its roles, so an outage of that service does not stop the leaders. The cost is
    that a broker which is cut off alone does not hear that it was fenced, and `Exclusion` has to
    find that out from other brokers. A crashed broker also remains the leader of its partitions
    until its lease ends.

    `on_registered` is called with the epoch of each registration, `on_superseded` when another
    incarnation has this broker's id: the process must stop serving.
    """

    def __init__(
        self,
        metadata: ClusterMetadata,
        broker: BrokerInfo,
        *,
        on_registered: Callable[[int], None],
        on_superseded: Callable[[], None],
    ) -> None:
        self._metadata = metadata
        self._broker = broker
        self._on_registered = on_registered
        self._on_superseded = on_superseded
        self._lease: Lease | None = None
        self._is_lost = False  # The lease has expired, and no new registration is answered yet.
        self._withdrawal_causes: set[str] = set()
        # Whether the metadata service has, or may have, this broker registered as withdrawn.
        self._may_be_withdrawn = False
        # The owner may replace this test, to delay a withdrawal until it is safe.
        self.may_withdraw: Callable[[], bool] = lambda: True
        # The features that the metadata service is known to have; None if that is unknown.
        self._confirmed_features: tuple[str, ...] | None = None
        self._loop: SupervisedLoop | None = None
        self._running = AsyncExitStack()

    @property
    def broker_epoch(self) -> int:
        return self._broker.broker_epoch

    async def __aenter__(self) -> Self:
        """Registers, retrying until the metadata service responds.

        Raises:
            InvalidConfigurationError: A running process has this broker's id.
        """
        self._lease = await acquire_id(self._register)
        interval_s = self._lease.lease_ms / 1000 / RENEWALS_PER_LEASE
        if self._broker.is_stateless:
            interval_s = min(interval_s, _STATELESS_RENEWAL_S)
        self._loop = SupervisedLoop(
            "broker lease", self._renew, interval_s=interval_s, backoff_max_s=1.0
        )
        await self._running.enter_async_context(self._loop)
        return self

    def is_overdue(self, share: float = 1.0) -> bool:
        """Whether the lease has not been renewed for this share of its length."""
        if self._loop is None or self._lease is None:
            return False
        return self._loop.seconds_since_success() > share * self._lease.lease_ms / 1000

    def set_withdrawn(self, is_withdrawn: bool, cause: str = "dependency") -> None:
        """Adds or removes a `cause` for withdrawing. The broker returns once no cause is left."""
        (self._withdrawal_causes.add if is_withdrawn else self._withdrawal_causes.discard)(cause)
        self.review_withdrawal()

    def review_withdrawal(self) -> None:
        """Announces a return, or a wanted withdrawal if `may_withdraw` allows it now."""
        is_withdrawn = self._withdrawal_causes and (
            self._broker.is_withdrawn or self.may_withdraw()
        )
        self.announce(WITHDRAWN_FEATURE, [""] if is_withdrawn else [])

    @property
    def is_withdrawing(self) -> bool:
        """Whether a withdrawal is wanted, or the metadata service has yet to confirm the return."""
        return bool(self._withdrawal_causes) or self._may_be_withdrawn

    def announce(self, prefix: str, values: Iterable[str]) -> None:
        """Replaces the values of the registration's features that start with `prefix`.

        The renewal loop sends the change. The registration keeps its epoch.
        """
        if (wanted := sorted(values)) != self._broker.feature_values(prefix):
            self._broker = self._broker.with_feature_values(prefix, wanted)
            if self._loop is not None:
                self._loop.wake()

    async def __aexit__(self, *exc: object) -> None:
        await self._running.aclose()
        if self._lease is None:
            return
        try:
            async with asyncio.timeout(_UNREGISTER_S):
                await self._metadata.unregister_broker(
                    self._broker.broker_id, self._lease.broker_epoch
                )
        except (AquiferError, TimeoutError) as error:
            logger.warning("not_unregistered", error=str(error) or "timed out")

    async def _register(self) -> Lease:
        """Sends the registration with the current features, and returns the lease.

        This also serves to update the features of a lease that is still held. In any other case the
        broker has a new registration, and `on_registered` is called.
        """
        # A request without a response may have taken effect. So until the response, the features
        # that the service has are unknown, and a withdrawal counts as possibly in force.
        broker, self._confirmed_features = self._broker, None
        self._may_be_withdrawn |= broker.is_withdrawn
        lease = await self._metadata.register_broker(broker)
        self._may_be_withdrawn = broker.is_withdrawn
        self._confirmed_features = broker.features
        is_same_registration = (
            not self._is_lost and self._lease and lease.broker_epoch == self._lease.broker_epoch
        )
        if is_same_registration:
            return lease
        self._broker = replace(self._broker, broker_epoch=lease.broker_epoch)
        self._on_registered(lease.broker_epoch)
        logger.info("broker_registered", broker_epoch=lease.broker_epoch, lease_ms=lease.lease_ms)
        return lease

    async def _renew(self) -> None:
        """Sends a heartbeat, and registers again if the lease is lost or the features have changed."""
        assert self._lease is not None
        try:
            if not self._is_lost and await self._try_heartbeat(self._lease):
                if self._confirmed_features != self._broker.features:
                    self._lease = await self._register()
                return
            # The lease is lost. `_is_lost` stops heartbeats until a registration is answered: an
            # unanswered registration may have succeeded, and a heartbeat with the previous epoch
            # would then make this broker look superseded.
            self._is_lost = True
            self._lease = await self._register()
            self._is_lost = False
            # The elections of a slow registration may have used up much of the new lease.
            await self._try_heartbeat(self._lease)
        except PreconditionError as error:
            # Another process has this broker's id. If the error has HELD_UNTIL, that process has
            # only claimed the id and may still end without registering, so this broker retries.
            if error.reason is ErrorReason.STALE_BROKER_EPOCH and HELD_UNTIL not in error.metadata:
                logger.critical("broker_superseded", error=str(error))
                self._on_superseded()
            raise

    async def _try_heartbeat(self, lease: Lease) -> bool:
        try:
            await self._metadata.heartbeat(self._broker.broker_id, lease.broker_epoch)
        except RemoteResourceNotFoundError:
            logger.warning("lease_lost")
            return False
        return True
