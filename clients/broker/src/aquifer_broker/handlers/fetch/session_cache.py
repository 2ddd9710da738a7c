"""Opens, continues and ends the fetch sessions of consumers (KIP-227, Kafka's FetchManager)."""

import secrets
import time
from collections import OrderedDict, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, islice
from typing import Final

from aquifer_core.bounds.requests import FETCH_SESSION_PARTITIONS
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.view import ClusterChange
from aquifer_broker.cluster.zones import zone_of
from aquifer_broker.handlers.fetch.session import FetchSession
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.protocol.client import Client
from aquifer_broker.protocol.dispatch import Call, Handler
from aquifer_broker.protocol.entities import TopicKey, to_uuid
from aquifer_broker.protocol.messages.fetch import TOPIC_IDS_SINCE, replica_id_of
from aquifer_broker.protocol.messages.requests import FetchRequest
from aquifer_broker.protocol.messages.responses import FetchResponse
from aquifer_broker.replication.fetch_sessions import next_session_epoch

_OPENING: Final = 0
_SESSIONLESS: Final = -1
_MAX_ID: Final = 2**31 - 1
_EVICTABLE_AFTER_S: Final = 120.0
"""An unused session may be evicted after this time, as in Kafka."""
_SESSION_WEIGHT: Final = 4
"""A session itself takes the memory of this many partitions."""
_REREAD_S: Final = 20.0
"""Idle partitions are read this often, which keeps the tails of coordinated ones open."""
_REMEMBERED_TOPIC_CHANGES: Final = 1024
"""A session that has missed more reads all its partitions again."""


@dataclass(slots=True, eq=False)
class _Slot:
    """A session in the cache.

    Attributes:
        client: The connection that last used it; None once that has ended or turned to another
            session.
        by_id: Its requests name topics by id.
        weight: Its share of the cache's capacity, in partitions.
        is_busy: A request is using it.
        cache_key: Everything that its reads depend on and whose changes no partition reports.
        topic_changes: The number of changes of single topics that it has taken into account.
    """

    session: FetchSession = field(default_factory=FetchSession)
    client: Client | None = None
    unwatch: Callable[[], None] = lambda: None
    principal: str | None = None
    by_id: bool = False
    weight: int = 0
    is_busy: bool = False
    used_s: float = 0.0
    cache_key: tuple[object, ...] = ()
    topic_changes: int = 0


class SessionCache:
    """Keeps consumers' fetch sessions while there is room. A *slot* holds one session.

    A connection that asks for no session gets one too, without an id, so that its idle partitions
    are not read again. A session with an id outlives its connection: it is *suspended* until
    another connection continues it or it is evicted.
    """

    def __init__(
        self, services: BrokerServices, now_s: Callable[[], float] = time.monotonic
    ) -> None:
        self._services = services
        self._now_s = now_s
        # Session id -> slot.
        self._by_id: dict[int, _Slot] = {}
        # The slots with a connection and those without. Both have the least recently used first.
        self._by_client: OrderedDict[Client, _Slot] = OrderedDict()
        self._suspended: OrderedDict[_Slot, None] = OrderedDict()
        # The size of all sessions, in partitions.
        self._weight = 0
        # The number of changes so far that affect all topics, and of those that affect one topic.
        self._changes = self._topic_changes = 0
        # The name and id of each changed topic, the latest first.
        self._changed_topics: deque[tuple[TopicKey, ...]] = deque(maxlen=_REMEMBERED_TOPIC_CHANGES)
        services.view.on_change(self._on_cluster_change)
        services.logs.on_config_changed(self._on_log_config_change)
        services.logs.on_log_dir_offline(self._on_change)

    def session_of(self, client: Client) -> FetchSession:
        """The session of a consumer's request that is inside `serve`."""
        return self._by_client[client].session

    async def serve(
        self, fetch: Handler[FetchRequest, FetchResponse], call: Call[FetchRequest]
    ) -> FetchResponse:
        """Finds or opens a request's session, applies the request to it, and calls `fetch`.

        A full fetch is served even if the cache has no room, but its session is not kept.
        """
        if replica_id_of(call.body) >= 0:  # Followers' sessions are kept elsewhere.
            return await fetch(call)
        epoch = call.body.session_epoch
        # Only the epoch makes a fetch incremental; kafka-go sends the id -1.
        is_full = epoch in (_OPENING, _SESSIONLESS)
        slot = self._slot_for(call, is_full=is_full)
        if isinstance(slot, ErrorCode):
            return {"error_code": slot, "responses": ()}
        session = slot.session
        slot.is_busy = True
        keeps_session = False  # An early return or an exception ends the session.
        try:
            await session.update(call, is_full=is_full)
            has_room = self._make_room(slot)
            if not (has_room or is_full):
                return {"error_code": ErrorCode.fetch_session_id_not_found, "responses": ()}
            if epoch == _OPENING and has_room:
                self._assign_id(slot, call)
            elif not session.size:
                # As in Kafka, a session ends with its last partition.
                self._remove_id(slot)
            session.epoch = next_session_epoch(epoch)
            self._invalidate_stale_reads(slot, call)
            response = await fetch(call)
            # A quota throttles a fetch by replacing its response with an empty one without an id.
            if "session_id" not in response:
                self._on_throttled(slot, response)
            keeps_session = has_room
            return response
        finally:
            slot.is_busy, slot.used_s = False, self._now_s()
            if not keeps_session:
                self._drop(slot)
            elif call.client.gone:
                self._suspend(slot)

    def _slot_for(self, call: Call[FetchRequest], *, is_full: bool) -> _Slot | ErrorCode:
        """Finds or creates a request's slot and attaches it to the connection, or returns an error.

        Two slots matter: `requested` is the one that the request's session id names, and `attached`
        is the one that this connection used last. Another principal's session counts as unknown.

        A full fetch ends the requested session and starts afresh. An incremental fetch continues
        the requested session, and must match its epoch and its way of naming topics (by name or by
        id).
        """
        client = call.client
        requested = self._by_id.get(call.body.session_id)
        if requested is not None and requested.principal != client.principal:
            requested = None
        attached = self._by_client.get(client)
        if is_full:
            if requested is not None:
                self._remove_id(requested)
            # A session without an id is reused, so that its idle partitions are not read again.
            slot = attached if attached is not None and not attached.session.id else _Slot()
        elif requested is None:
            return ErrorCode.fetch_session_id_not_found
        elif requested.is_busy or requested.session.epoch != call.body.session_epoch:
            return ErrorCode.invalid_fetch_session_epoch
        elif requested.by_id != (call.version >= TOPIC_IDS_SINCE):
            return ErrorCode.fetch_session_topic_id_error
        else:
            slot = requested
        if slot is not attached:
            if attached is not None:
                self._suspend(attached)
            self._unlink(slot)  # The slot may be suspended, or attached to another connection.
            slot.unwatch = client.watch(partial(self._suspend_if_disconnected, slot))
            slot.client = client
            self._by_client[client] = slot
        self._by_client.move_to_end(client)
        return slot

    def _invalidate_stale_reads(self, slot: _Slot, call: Call[FetchRequest]) -> None:
        """Invalidates the session's earlier reads if something that they depend on has changed.

        If only single topics have changed, and the cache still remembers which, only their reads
        are invalidated.
        """
        body, version = call.body, call.version
        cache_key = (
            self._changes,  # This counts the changes that affect all topics.
            # This changes every `_REREAD_S`, because rereading idle partitions keeps their tails
            # open. Adding the port staggers the sessions' rereads.
            (self._now_s() + call.client.port) // _REREAD_S,
            self._services.security.cache.index,  # The ACLs.
            call.client.principal,
            zone_of(call.request.client_id) is None,
            version,
            body.isolation_level,
            hash(body.rack_id),
        )
        # The number of changes of single topics since this session's last fetch.
        missed = self._topic_changes - slot.topic_changes
        slot.topic_changes = self._topic_changes
        if cache_key != slot.cache_key or missed > len(self._changed_topics):
            slot.cache_key = cache_key
            slot.session.invalidate()
        elif missed:
            slot.session.invalidate(chain.from_iterable(islice(self._changed_topics, missed)))

    def _on_throttled(self, slot: _Slot, response: FetchResponse) -> None:
        slot.session.take_back_answer()
        # An empty response to a full fetch cannot open a session.
        if slot.session.is_full:
            self._remove_id(slot)
        response["session_id"] = slot.session.id

    def _make_room(self, slot: _Slot) -> bool:
        """Accounts for a session's current size in the cache, and returns False if it does not fit.

        Sizes are *weights*, counted in partitions. A session is *expired* once it has been unused
        for `_EVICTABLE_AFTER_S`.
        """
        capacity, weight = FETCH_SESSION_PARTITIONS.most, slot.session.size + _SESSION_WEIGHT
        if slot.session.has_long_name or weight > capacity:
            return False
        expired_before_s = self._now_s() - _EVICTABLE_AFTER_S
        # Suspended sessions that are expired are evicted even if there is room.
        while self._suspended:
            first = next(iter(self._suspended))
            if first.used_s >= expired_before_s:
                break
            self._drop(first)
        # To make room, evict the other suspended sessions, and then expired ones with a connection.
        while self._weight - slot.weight + weight > capacity:
            candidates = (other for other in self._by_client.values() if not other.is_busy)
            oldest = next(iter(self._suspended), None) or next(candidates, None)
            if oldest is None or (oldest.client is not None and oldest.used_s >= expired_before_s):
                return False
            self._drop(oldest)
        self._weight += weight - slot.weight
        slot.weight = weight
        return True

    def _assign_id(self, slot: _Slot, call: Call[FetchRequest]) -> None:
        while (session_id := secrets.randbelow(_MAX_ID) + 1) in self._by_id:
            pass
        self._by_id[session_id], slot.session.id = slot, session_id
        slot.principal, slot.by_id = call.client.principal, call.version >= TOPIC_IDS_SINCE

    def _remove_id(self, slot: _Slot) -> None:
        """Removes a session's id. A session without a connection ends with that."""
        if slot.client is None:
            self._drop(slot)
        else:
            self._by_id.pop(slot.session.id, None)
            slot.session.id = 0

    def _suspend(self, slot: _Slot) -> None:
        """Detaches a session from its connection. One with an id can continue on another; others end."""
        if slot.session.id:
            self._unlink(slot)
            slot.session.suspend()
            slot.cache_key = ()
            self._suspended[slot] = None
        else:
            self._drop(slot)

    def _drop(self, slot: _Slot) -> None:
        self._unlink(slot)
        self._by_id.pop(slot.session.id, None)
        self._weight -= slot.weight
        slot.session.close()

    def _unlink(self, slot: _Slot) -> None:
        self._suspended.pop(slot, None)
        if slot.client is not None:
            slot.unwatch()
            del self._by_client[slot.client]
            slot.client = None

    def _suspend_if_disconnected(self, slot: _Slot) -> None:
        if slot.client is not None and slot.client.gone and not slot.is_busy:
            self._suspend(slot)

    def _on_cluster_change(self, change: ClusterChange) -> None:
        if change.brokers_changed or change.configs_changed or change.defaults_changed:
            self._on_change(change)
        for topic in (*change.topics, *change.deleted_topics):
            self._note_topic(topic.name, to_uuid(topic.topic_id))

    def _on_log_config_change(self, name: str) -> None:
        topic = self._services.view.topic(name)
        self._note_topic(name, to_uuid(topic.topic_id) if topic else None)

    def _note_topic(self, *keys: TopicKey) -> None:
        self._topic_changes += 1
        self._changed_topics.appendleft(keys)

    def _on_change(self, _what: object) -> None:
        self._changes += 1
