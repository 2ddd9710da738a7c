"""Decides which connections a broker keeps, over all its listeners (Kafka's ConnectionQuotas)."""

import heapq
import time
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, Protocol

import structlog
from aquifer_core.bounds.connections import LOGINS_IN_PROGRESS
from aquifer_core.config.definitions import INT_MAX
from aquifer_core.runtime.limits import TokenBucket
from aquifer_rpc.process.open_files import open_files_limit

from aquifer_broker.protocol.traffic_metrics import connection_refused, connections_changed

logger = structlog.get_logger(__name__)

_LOG_INTERVAL_S: Final = 10.0
_FEW_CONNECTIONS: Final = 32
"""This many connections are accepted even when descriptors are short, so that an operator can still delete topics."""


class Limit(StrEnum):
    """Why a connection was refused or closed."""

    BROKER = "max.connections"
    LISTENER = "listener.max.connections"
    ADDRESS = "max.connections.per.ip"
    OPEN_FILES = "open files"
    LOGINS = "logins in progress"


@dataclass(frozen=True, slots=True, kw_only=True)
class ConnectionLimits:
    """The settings that limit connections. Rates are per second.

    Attributes:
        overrides: replace `per_address`, by IP address or host name.
        listener_connections: by listener name.
        listener_rates: by listener name.
    """

    connections: int = INT_MAX
    per_address: int = INT_MAX
    overrides: Mapping[str, int] = field(default_factory=dict)
    rate: int = INT_MAX
    listener_connections: Mapping[str, int] = field(default_factory=dict)
    listener_rates: Mapping[str, int] = field(default_factory=dict)


class Occupant(Protocol):
    """A connection in any of its stages."""

    last_active_s: float

    def abort(self) -> None:
        """Closes it without waiting for the client."""


@dataclass(slots=True, eq=False)
class Slot:
    """The place of one connection, from accept until it is closed."""

    listener: str
    host: str
    occupant: Occupant
    has_sent: bool = False
    is_released: bool = False


class _Logins:
    """The connections of a listener that have not logged in, oldest first.

    They are also grouped by client host and by whether they have sent anything.
    """

    def __init__(self) -> None:
        self.slots: OrderedDict[Slot, None] = OrderedDict()
        self._groups: defaultdict[tuple[str, bool], OrderedDict[Slot, None]] = defaultdict(
            OrderedDict
        )

    def add(self, slot: Slot) -> None:
        self.slots[slot] = self._groups[slot.host, slot.has_sent][slot] = None

    def discard(self, slot: Slot) -> None:
        if slot in self.slots:
            key = (slot.host, slot.has_sent)
            del self.slots[slot], self._groups[key][slot]
            if not self._groups[key]:
                del self._groups[key]

    def suspects(self, host: str) -> list[OrderedDict[Slot, None]]:
        """Returns the groups of connections that most likely belong to a flood of connections.

        Two hosts are suspected: `host`, from which a new connection has come, and the host of the
        oldest connection.
        """
        if not self.slots:
            return []
        hosts = (next(iter(self.slots)).host, host)
        keys = [(address, has_sent) for address in hosts for has_sent in (False, True)]
        return [self._groups[key] for key in keys if key in self._groups]


class Admission:
    """Counts connections from the moment of accept, and enforces `ConnectionLimits`.

    When the broker or a listener is full, a new connection replaces one that has not logged in; if
    there is no such connection, the new one is refused. Connections take at most half of the limit
    of open files, and no descriptor from the last eighth of that limit.

    The `protected` listener, which is the brokers' own, is exempt from the broker-wide count and
    rate. Its connections count toward the total once they have logged in, and then displace the
    least recently used connections of other listeners.

    `_logins` holds the connections that have not logged in yet. `_rates` limits how fast
    connections are created, by listener name; the key None is the broker-wide rate.
    """

    def __init__(self, limits: ConnectionLimits, *, protected: str | None = None) -> None:
        self._protected = protected
        self._slots: defaultdict[str, set[Slot]] = defaultdict(set)  # All connections, by listener.
        self._logins: defaultdict[str, _Logins] = defaultdict(_Logins)
        self._by_host: Counter[str] = Counter()
        self._overrides: Mapping[str, int] = {}
        self._rates: dict[str | None, TokenBucket] = {}
        # (listener, limit) -> when a refusal was last logged.
        self._logged_s: dict[tuple[str, Limit], float] = {}
        self.configure(limits)

    def configure(self, limits: ConnectionLimits) -> None:
        """Applies all limits except the per-address overrides, which `override` sets.

        As in Kafka, existing connections are closed only if they exceed the broker-wide count.
        """
        self._limits = limits
        rates: dict[str | None, int] = {None: limits.rate}
        rates.update(limits.listener_rates.items())
        former, self._rates = self._rates, {}
        for name, rate in rates.items():
            if rate < INT_MAX:  # INT_MAX means unlimited.
                # The rate is at least 1, because Kafka delays a connection by one second at most.
                bucket = self._rates[name] = former.get(name) or TokenBucket(max(1, rate))
                bucket.set_rate(max(1, rate))
        self._close_excess()

    def override(self, by_address: Mapping[str, int]) -> None:
        """Sets the overrides, with their host names resolved."""
        self._overrides = by_address

    def count(self, listener: str) -> int:
        """Open connections of a listener."""
        return len(self._slots[listener])

    def delay_s(self, listener: str) -> float:
        """How long the creation rates keep a listener from accepting."""
        return min(1.0, max((bucket.delay_s() for bucket in self._buckets(listener)), default=0.0))

    def admit(self, slot: Slot, descriptor: int) -> bool:
        """Admits a new connection, and counts it until `release`.

        Returns False if the new connection is refused, in which case the caller must close it.

        If the broker or the listener is full, a connection that has not logged in is evicted to
        make room. `suspects` returns groups of such connections, each from one host. The largest
        group is most likely a flood, so its oldest connection is evicted.
        """
        listener, host = slot.listener, slot.host
        for bucket in self._buckets(listener):
            bucket.take(1)
        per_address = self._overrides.get(host, self._limits.per_address)
        if self._by_host[host] >= per_address:
            self._report(slot, Limit.ADDRESS, per_address)
            return False
        if reached := self._limit_reached(listener, descriptor):
            limit, max_count, evictable_listeners = reached
            suspect_groups = [
                group for name in evictable_listeners for group in self._logins[name].suspects(host)
            ]
            if not suspect_groups:
                self._report(slot, limit, max_count)
                return False
            largest = max(suspect_groups, key=len)
            self._evict(next(iter(largest)), limit, max_count)
        self._slots[listener].add(slot)
        self._logins[listener].add(slot)
        self._by_host[host] += 1
        connections_changed(1)
        return True

    def heard_from(self, slot: Slot) -> None:
        """Notes the first bytes, which set a connection apart from a flood of silent ones."""
        logins = self._logins[slot.listener]
        if slot in logins.slots:
            logins.discard(slot)
            slot.has_sent = True
            logins.add(slot)

    def logged_in(self, slot: Slot) -> None:
        """Records that a connection has authenticated, so that new ones no longer replace it."""
        self._logins[slot.listener].discard(slot)
        if slot.listener == self._protected:
            self._close_excess()

    def release(self, slot: Slot) -> None:
        """Stops counting a connection. Idempotent."""
        if slot.is_released:
            return
        slot.is_released = True
        self._slots[slot.listener].discard(slot)
        self._logins[slot.listener].discard(slot)
        self._by_host[slot.host] -= 1
        if not self._by_host[slot.host]:
            del self._by_host[slot.host]
        connections_changed(-1)

    def _buckets(self, listener: str) -> Iterable[TokenBucket]:
        names = (listener,) if listener == self._protected else (listener, None)
        return (self._rates[name] for name in names if name in self._rates)

    def _limit_reached(
        self, listener: str, descriptor: int
    ) -> tuple[Limit, int, Collection[str]] | None:
        """Returns the limit that leaves no room for a new connection, or None if there is room.

        The result has the limit, its value, and the listeners on which an eviction would make room.
        `descriptor` is the new connection's file descriptor.
        """
        max_open_files, count = open_files_limit(), self.count(listener)
        this_listener = (listener,)
        max_on_listener = self._limits.listener_connections.get(listener, INT_MAX)
        if count >= max_on_listener:
            return Limit.LISTENER, max_on_listener, this_listener
        max_logins = LOGINS_IN_PROGRESS.most
        # The broker-wide count does not bound the protected listener, so it has caps of its own: a
        # sixteenth of the open files for logins in progress, and a quarter for all connections.
        if listener == self._protected:
            login_share = min(max_open_files // 16, self._limits.connections // 2)
            max_logins = min(max_logins, max(_FEW_CONNECTIONS, login_share))
        if len(self._logins[listener].slots) >= max_logins:
            return Limit.LOGINS, max_logins, this_listener
        if listener == self._protected:
            max_protected = max_open_files // 4
            is_full = count >= max_protected
            return (Limit.OPEN_FILES, max_protected, this_listener) if is_full else None
        total = self._total()
        limit, max_total = self._broker_limit(max_open_files)
        if total >= max_total:
            return limit, max_total, self._unprotected()
        # Keep the last eighth of the descriptors free. A new descriptor has the lowest free number,
        # so its number says how many are in use.
        if descriptor >= max_open_files - max_open_files // 8 and total >= _FEW_CONNECTIONS:
            return Limit.OPEN_FILES, total, self._unprotected()
        return None

    def _broker_limit(self, files: int) -> tuple[Limit, int]:
        if self._limits.connections <= files // 2:
            return Limit.BROKER, self._limits.connections
        return Limit.OPEN_FILES, files // 2

    def _unprotected(self) -> list[str]:
        return [name for name in self._slots if name != self._protected]

    def _total(self) -> int:
        uncounted = len(self._logins[self._protected].slots) if self._protected else 0
        return sum(map(len, self._slots.values())) - uncounted

    def _close_excess(self) -> None:
        """Evicts connections of unprotected listeners until the broker-wide count is within its limit.

        Connections that have not logged in go first, and then the least recently active ones.
        """
        limit, max_count = self._broker_limit(open_files_limit())
        if (excess := self._total() - max_count) <= 0:
            return

        def worth(slot: Slot) -> tuple[bool, float]:
            return slot not in self._logins[slot.listener].slots, slot.occupant.last_active_s

        slots = (slot for name in self._unprotected() for slot in self._slots[name])
        for slot in heapq.nsmallest(excess, slots, key=worth):
            self._evict(slot, limit, max_count)

    def _evict(self, slot: Slot, limit: Limit, max_count: int) -> None:
        self._report(slot, limit, max_count)
        self.release(slot)
        slot.occupant.abort()

    def _report(self, slot: Slot, limit: Limit, max_count: int) -> None:
        """Counts a refused or evicted connection, and logs it at a limited rate."""
        connection_refused(slot.listener, limit)
        key, now_s = (slot.listener, limit), time.monotonic()
        if key not in self._logged_s or now_s - self._logged_s[key] >= _LOG_INTERVAL_S:
            self._logged_s[key] = now_s
            logger.warning(
                "connections_refused",
                listener=slot.listener,
                limit=limit.value,
                max_connections=max_count,
                client=slot.host,
            )
