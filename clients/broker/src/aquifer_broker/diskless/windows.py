"""Finds producers that wait for responses before they can send more, and are falling behind.

A producer has a window: a limited number of requests in flight. The protocol tells neither its size
nor the producer's backlog, so both are inferred from the requests of a connection. A wrong guess changes
only when a WAL file is uploaded, or when the producer sends its records to that file.
"""

import asyncio
import random
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from typing import Final, NamedTuple

from aquifer_core.bounds.text import CLIENTS_BEHIND
from aquifer_core.formats.batches.batch_layout import LOG_OVERHEAD_BYTES, Field
from aquifer_core.formats.batches.record_batch import BatchHeader
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.text.escaping import shortened
from cachetools import TTLCache

from aquifer_broker.diskless import telemetry
from aquifer_broker.diskless.pacing import ProducerPacing
from aquifer_broker.diskless.rotation import Rotation
from aquifer_broker.diskless.settings import DisklessSettings
from aquifer_broker.diskless.waiting import Turns
from aquifer_broker.diskless.writer import WalWriter
from aquifer_broker.protocol.client import Client

# Covers a producer's linger, the network and small differences between clocks.
_MIN_FRESH_S: Final = 0.25
# librdkafka sends one partition per request, so with many of them a batch grows for a long time.
_LONG_WAIT_MS: Final = 2000
# Half of the Java client's default `batch.size`, and most of its `max.request.size`.
_LARGE_BATCH_BYTES: Final = 8 << 10
_FULL_REQUEST_BYTES: Final = 900 << 10
_FULL_SHARE: Final = 0.75
_EVIDENCE_S: Final = 5.0
_FLUSH_EARLY_FOR_S: Final = 1.0
_SPLIT_AFTER_S: Final = 1.0
_HURRY_AFTER_S: Final = 1.0
_OVERDUE_MS: Final = 1000
_LOCKSTEP_REQUESTS: Final = 10
_LOCKSTEP_GAP_SHARE: Final = 0.25
_LONG_TURN_S: Final = 0.04
_REPORT_AFTER_S: Final = 2.0
_REPORT_FOR_S: Final = 10.0
# A connector whose transaction fails stops sending, and its operator looks much later.
_REPORT_LOST_TRANSACTION_FOR_S: Final = 3600.0
_LIMITED_SHARE: Final = 0.1
# A file waits half an interval at most, and the response still has to reach the producer.
_AWAITED_ROUND_TRIP_INTERVALS: Final = 1.25
_CLIENT_ID_LENGTH: Final = 200


SentBatch = tuple[TopicIdPartition, BatchHeader]
"""A batch without its records, which may stay in memory only while the WAL buffer counts them."""
Batches = Sequence[SentBatch]
_ProducerKey = tuple[str, str, str]
"""Client id, principal and host."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProducerBehind:
    """A producer that early uploads do not let catch up.

    Attributes:
        window_requests: Its requests in flight, which hold `window_bytes`.
        client_setting: The producer's setting that widens the window; empty if none does.
        broker_setting: The limit that delays its files, to `puts_per_s`; empty if it only waits for
            uploads and commits.
        requests_per_s: The mean rate of its requests while it was behind.
        has_lost_transaction: Its transaction was aborted while it was behind, and it has not
            connected again since.
        waits_for_each_write: It has no backlog, but makes its next write only when it has the last
            result.
    """

    client_id: str
    principal: str
    host: str
    window_requests: int
    window_bytes: int
    client_setting: str
    broker_setting: str
    puts_per_s: float
    requests_per_s: float
    has_lost_transaction: bool = False
    waits_for_each_write: bool = False


class _Sent(NamedTuple):
    """A request without a response. It is fresh if a batch has not waited long and ends with a new record.

    It is full if it may have left records behind, and overdue if a large batch is far from recent.
    """

    arrived_s: float
    size_bytes: int
    is_fresh: bool
    is_full: bool
    is_overdue: bool


@dataclass(slots=True, kw_only=True)
class _Backlog:
    """An unbroken run of full windows that each left records behind, or of the turns of a client
    that waits for each write.

    Attributes:
        held_s: Their wait for the upload limit.
        has_higher_cap: It has been given `DisklessSettings.higher_cap_per_s`.
    """

    since_s: float
    counted_s: float
    seen_s: float = 0.0
    held_s: float = 0.0
    requests: int = 0
    has_higher_cap: bool = False
    window_requests: int = 0
    window_bytes: int = 0
    client_setting: str = ""


class _Window:
    """The requests in flight on one connection. Times are the event loop's.

    Attributes:
        size: The requests in flight with which it last stalled; 0 if it has had more since.
        has_true_times: A fresh batch and another have had timestamps close to each other, so those
            are times of sending.
        refuted_s: When an early upload last disproved a backlog that was inferred from request
            sizes.
        resumes_s: When it may send again after a stall; -inf once it has.
    """

    def __init__(self, client_id: str) -> None:
        self.client_id = client_id
        self.size = 0
        self.in_flight: deque[_Sent] = deque()
        self.in_flight_bytes = 0
        self.has_true_times = False
        self.responded_s = self.refuted_s = self.resumes_s = -inf
        self.backlog: _Backlog | None = None
        self.waiting: _Backlog | None = None
        self.turns = Turns()
        self.rotation = Rotation()
        self.pacing = ProducerPacing()
        self._arrived_s = self._released_s = -inf
        self._max_in_flight = self._lockstep_requests = self._lockstep_size = 0
        self._lagging: TopicIdPartition | None = None
        self._lagging_s = -inf
        self._ended_full = False
        self._fresh_at_ms: int | None = None

    @property
    def is_stalled(self) -> bool:
        """Whether records wait for a response. With a window of one, it may have nothing to send before it has that."""
        return len(self.in_flight) == self.size > 1

    def add(self, batches: Batches, now_s: float, now_ms: int, interval_s: float) -> None:
        self.resumes_s = -inf
        fresh_s = max(interval_s, _MIN_FRESH_S)
        sent = self._summarize(batches, now_s, now_ms, fresh_s * 1000)
        self.pacing.note_request(now_s, interval_s, is_full=sent.is_full)
        self.rotation.note_request([partition for partition, _ in batches], now_s)
        # A stall is a long silence that ends as soon as a response is sent.
        silence_s, gap_s = self._released_s - self._arrived_s, now_s - self._released_s
        if silence_s >= interval_s / 2 and gap_s < fresh_s / 2:
            self.size = self._max_in_flight
        # No silence is long while files close early for others. A window still shows: it is equally
        # full each time, and a request follows a response at once.
        if silence_s >= 0:
            is_in_lockstep = gap_s < _LOCKSTEP_GAP_SHARE * silence_s
            is_in_lockstep &= self._max_in_flight == self._lockstep_size
            self._lockstep_requests = self._lockstep_requests + 1 if is_in_lockstep else 0
            self._lockstep_size = self._max_in_flight
        if self._lockstep_requests >= _LOCKSTEP_REQUESTS and not self.size:
            self.size = self._lockstep_size
        self.in_flight.append(sent)
        self.in_flight_bytes += sent.size_bytes
        self._arrived_s, self._max_in_flight = now_s, len(self.in_flight)
        if len(self.in_flight) > self.size:
            self.size = 0
        if len(self.in_flight) > self._lockstep_size:
            self._lockstep_requests = 0

    def remove(self, now_s: float) -> None:
        if len(self.in_flight) == self._max_in_flight:
            self._released_s = now_s
        self.responded_s = now_s
        self.in_flight_bytes -= self.in_flight.popleft().size_bytes
        if not self.in_flight:
            self.turns.answered_s = now_s

    def leaves_records_behind(self, now_s: float) -> bool:
        """Whether the producer seems to have more records than its window, which has just become full, could take."""
        if any(request.is_fresh for request in self.in_flight):
            self._ended_full = False
            return self._lagging is not None and now_s - self._lagging_s < _EVIDENCE_S
        if not self.has_true_times and self.size == 1 and self.in_flight_bytes < _LARGE_BATCH_BYTES:
            return False
        # Old timestamps may be event times or a wrong clock, so sizes decide. A producer that has sent
        # everything ends with a small request. Sizes vary, so that has to happen twice in a row.
        mean_bytes = self.in_flight_bytes / len(self.in_flight)
        ended_full = self._ended_full
        last_bytes = self.in_flight[-1].size_bytes
        if self.in_flight[0].arrived_s < self.pacing.ends_s:
            # The request that ends a pause is large, wherever it is in the window.
            last_bytes = min(request.size_bytes for request in self.in_flight)
        self._ended_full = last_bytes >= _FULL_SHARE * mean_bytes
        return self._ended_full or ended_full

    def _summarize(self, batches: Batches, now_s: float, now_ms: int, fresh_ms: float) -> _Sent:
        """Summarizes a request.

        It also notes a partition that lags while others do not, until a batch of it is recent
        again.
        """
        total_bytes, lagging = 0, None
        is_fresh = has_large = is_overdue = False
        for partition, header in batches:
            size_bytes = LOG_OVERHEAD_BYTES + header[Field.LENGTH]
            age_ms = now_ms - (max_ms := header[Field.MAX_TIMESTAMP])
            total_bytes += size_bytes
            if not self.has_true_times and self._fresh_at_ms is not None:
                # A burst's second batch was created right after the first, but may have waited for a whole upload.
                self.has_true_times = 0 < max_ms - self._fresh_at_ms < fresh_ms
            if size_bytes >= _LARGE_BATCH_BYTES:
                has_large = True
                is_overdue |= abs(age_ms) > _OVERDUE_MS
                if age_ms > 2 * fresh_ms:
                    lagging = partition
                    continue
            if not is_fresh and -fresh_ms < age_ms < fresh_ms:
                is_fresh = now_ms - header[Field.BASE_TIMESTAMP] < _LONG_WAIT_MS
                self.has_true_times |= self._fresh_at_ms not in (None, max_ms)
                self._fresh_at_ms = max_ms
            if self._lagging is not None and partition == self._lagging:
                self._lagging = None
        if lagging is not None:
            self._lagging, self._lagging_s = lagging, now_s
        is_full = has_large or total_bytes >= _FULL_REQUEST_BYTES
        return _Sent(now_s, total_bytes, is_fresh, is_full, is_overdue)


class ProducerWindows:
    """Has the WAL writers upload early for producers that fall behind, and reports those that stay behind."""

    def __init__(
        self, settings: DisklessSettings, writers: Sequence[WalWriter], clock: Clock
    ) -> None:
        self._settings = settings
        self._writers = writers
        self._clock = clock
        self._now_s = asyncio.get_running_loop().time
        self._chance = random.Random(0)
        self._windows: dict[Client, _Window] = {}
        self._behind: TTLCache[_ProducerKey, ProducerBehind] = TTLCache(
            CLIENTS_BEHIND.most, _REPORT_FOR_S, self._now_s
        )
        self._lost_transactions: TTLCache[_ProducerKey, ProducerBehind] = TTLCache(
            CLIENTS_BEHIND.most, _REPORT_LOST_TRANSACTION_FOR_S, self._now_s
        )
        for writer in writers:
            writer.is_expected = partial(self._is_expected, writer)

    def reconfigure(self, settings: DisklessSettings) -> None:
        """Applies the limits on uploads, here and in the writers."""
        self._settings = settings
        for writer in self._writers:
            writer.policy.interval_s = settings.interval_s

    def sent(self, client: Client, client_id: str | None, batches: Batches) -> bool:
        """Notes a request whose response is deferred, once its diskless `batches`, if any, are with the writers.

        Returns:
            Whether `responded` must follow. Connections without diskless batches are not followed.
        """
        if (window := self._windows.get(client)) is None:
            if not batches:
                return False
            window = self._windows[client] = _Window(shortened(client_id or "", _CLIENT_ID_LENGTH))
            self._lost_transactions.pop(_key(client, window.client_id), None)
        now_s, interval_s = self._now_s(), self._settings.interval_s
        is_waiting = self._is_waiting(window, batches, now_s)
        window.add(batches, now_s, self._clock.now_ms(), interval_s)
        is_full = len(window.in_flight) == window.size
        if is_full:
            self._judge(window, batches, now_s)
        if (backlog := window.backlog) is not None and now_s - backlog.seen_s < _FLUSH_EARLY_FOR_S:
            backlog.requests += 1
            cap_per_s = self._choose_cap_per_s(window, backlog)
            held_s = max(
                self._flush_early(writer, client, window, backlog, cap_per_s)
                for writer in self._writers
            )
            if is_full:
                backlog.held_s += held_s
            window.waiting = None
        elif is_waiting:
            self._serve_waiting(client, window, now_s)
        else:
            window.waiting = None
        if is_full and self._is_pressing(window, now_s):
            self._serve_rotation(client, window)
        return True

    def responded(self, client: Client) -> int:
        """Notes the response to the oldest request of `sent`.

        Returns the milliseconds for which the producer should pause.
        """
        if (window := self._windows.get(client)) is None or not window.in_flight:
            return 0
        now_s, is_stalled = self._now_s(), window.is_stalled
        window.remove(now_s)
        if not (client.may_pause and self._settings.paces_producers):
            return 0
        closes_s = min(writer.next_closing_s() for writer in self._writers)
        pause_s = window.pacing.pause_s(now_s, closes_s, is_stalled=is_stalled)
        if is_stalled:
            window.resumes_s = now_s + pause_s
        return int(1000 * pause_s)

    def transaction_failed(self, client: Client) -> None:
        """Notes that a request was refused because its transaction has ended.

        A producer that was behind with a window of one stays reported.
        """
        if (window := self._windows.get(client)) is None:
            return
        found = self._behind.get(key := _key(client, window.client_id))
        if found is not None and found.window_requests == 1 and not found.waits_for_each_write:
            self._lost_transactions[key] = replace(found, has_lost_transaction=True)

    def check(self) -> None:
        """Records the metric and forgets closed connections. Call it every second."""
        for client, window in tuple(self._windows.items()):
            if (backlog := window.waiting or window.backlog) is not None:
                self._report(client, window, backlog)
            if client.gone:
                del self._windows[client]

    def behind(self) -> list[ProducerBehind]:
        """The producers that had been behind for 2 s at some time in the last 10 s, or have lost a
        transaction to that in the last hour.
        """
        self.check()
        found = dict(self._lost_transactions.items())
        for key, producer in self._behind.items():
            found.setdefault(key, producer)
        return list(found.values())[: CLIENTS_BEHIND.most]

    def _is_expected(self, writer: WalWriter, client: Client, closed_s: float) -> bool:
        """Whether a paced producer holds records back, because it is paused or waits for the file
        that closed at that time.
        """
        window, interval_s = self._windows.get(client), self._settings.interval_s
        if window is None or window.backlog is not None or client.gone:
            return False
        if not (client.may_pause and self._settings.paces_producers):
            return False
        if window.is_stalled:
            is_near = writer.policy.round_trip_s < _AWAITED_ROUND_TRIP_INTERVALS * interval_s
            return is_near and window.in_flight[0].arrived_s <= closed_s
        return self._now_s() < window.resumes_s + interval_s / 2

    def _is_waiting(self, window: _Window, batches: Batches, now_s: float) -> bool:
        """Notes a request before it is added, and returns whether the client waits for each write.

        That matters only if a turn is long.
        """
        interval_s = self._settings.interval_s
        turn_s = max(interval_s, *(writer.policy.round_trip_s for writer in self._writers))
        return turn_s >= _LONG_TURN_S and window.turns.note_request(
            [header for _, header in batches],
            now_s,
            is_first=not window.in_flight,
            has_true_times=window.has_true_times,
            paused_until_s=window.pacing.ends_s,
            interval_s=max(interval_s, _MIN_FRESH_S),
            long_s=max(interval_s / 2, _LONG_TURN_S),
        )

    def _is_pressing(self, window: _Window, now_s: float) -> bool:
        """Whether a window that has just become full did so soon after it had room."""
        free_s = max(window.responded_s, window.pacing.ends_s)
        return now_s - free_s < max(self._settings.interval_s, _MIN_FRESH_S) / 2

    def _serve_rotation(self, client: Client, window: _Window) -> None:
        """Asks for an early upload of a full window, if the usual rate gives its producer's
        partitions too few turns.
        """
        settings, needed_per_s = self._settings, window.rotation.uploads_per_s(window.size)
        if needed_per_s * settings.interval_s > 1:
            # librdkafka skips partitions while it waits. At an even pace, it can skip the same ones in every round.
            cap_per_s = min(
                needed_per_s / self._chance.uniform(0.4, 1.6), settings.higher_cap_per_s
            )
            for writer in self._writers:
                writer.flush_early(client, window.in_flight[-1].arrived_s, cap_per_s)

    def _judge(self, window: _Window, batches: Batches, now_s: float) -> None:
        """Starts, continues or ends the backlog of a window that has just become full."""
        backlog = window.backlog
        is_pressing = self._is_pressing(window, now_s)
        if backlog is not None and not window.has_true_times:
            # A steady load has equal requests too, but they shrink when responses come sooner.
            is_pressing &= window.in_flight_bytes >= _FULL_SHARE * backlog.window_bytes
            if not is_pressing and backlog.since_s == backlog.seen_s:
                window.refuted_s = now_s
        if not (
            is_pressing
            and now_s - window.refuted_s > _EVIDENCE_S
            # A wider window fills files by itself.
            and 0 < window.in_flight_bytes < self._settings.file_bytes
            and window.leaves_records_behind(now_s)
        ):
            window.backlog = None
            return
        if backlog is None or now_s - backlog.seen_s > _EVIDENCE_S:
            backlog = window.backlog = _Backlog(since_s=now_s, counted_s=now_s)
        backlog.seen_s = now_s
        window.pacing.rest(now_s + _EVIDENCE_S)
        backlog.window_requests, backlog.window_bytes = window.size, window.in_flight_bytes
        if batches:
            size_bytes = window.in_flight[-1].size_bytes
            backlog.client_setting = _helpful_setting(batches, size_bytes, self._clock.now_ms())

    def _serve_waiting(self, client: Client, window: _Window, now_s: float) -> None:
        """Asks for an early upload once a client that waits for each write has sent its turn."""
        if (run := window.waiting) is None or now_s - run.seen_s > _REPORT_AFTER_S:
            run = window.waiting = _Backlog(since_s=now_s, counted_s=now_s)
        run.seen_s = now_s
        run.requests += 1
        run.window_requests, run.window_bytes = len(window.in_flight), window.in_flight_bytes
        window.pacing.rest(now_s + _EVIDENCE_S)
        if window.turns.wants_upload(now_s, self._settings.interval_s):
            run.held_s += max(
                writer.flush_early(client, now_s, self._settings.cap_per_s)
                for writer in self._writers
            )

    def _choose_cap_per_s(self, window: _Window, backlog: _Backlog) -> float:
        """Returns the most uploads a second that the request which has just arrived may cause.

        A producer with one request in flight needs an upload for each request, so it has a higher
        cap. That applies only once the usual cap has failed to end its backlog, and while its
        batches are both large and old. Many partitions that take turns have it too.
        """
        settings = self._settings
        is_single = (
            window.size == 1
            and window.in_flight[-1].is_overdue
            and backlog.seen_s - backlog.since_s >= _HURRY_AFTER_S
        )
        if (
            not is_single
            and window.rotation.uploads_per_s(window.size) <= settings.higher_cap_per_s
        ):
            return settings.cap_per_s
        if not backlog.has_higher_cap:
            backlog.has_higher_cap, backlog.held_s = True, 0.0
        return settings.higher_cap_per_s

    def _flush_early(
        self,
        writer: WalWriter,
        client: Client,
        window: _Window,
        backlog: _Backlog,
        cap_per_s: float,
    ) -> float:
        """Asks for an early upload once the open file has a whole window, which is cheapest. Returns the cap's delay.

        If that does not end the backlog, a file gets half a window, so that one is uploaded while the other is
        received or committed. The cap must allow both within a round trip, or they wait for each other.
        """
        requests, in_flight = window.size, len(window.in_flight)
        if (
            backlog.seen_s - backlog.since_s >= _SPLIT_AFTER_S
            and writer.policy.round_trip_s * cap_per_s >= 2
        ):
            # Of an odd number, the smaller half is the one that fills the window.
            requests = max(1, (requests + (in_flight < requests)) // 2)
        if not (window.size and requests <= in_flight):
            return 0.0
        return writer.flush_early(client, window.in_flight[-requests].arrived_s, cap_per_s)

    def _report(self, client: Client, window: _Window, backlog: _Backlog) -> None:
        client_id, duration_s = window.client_id, backlog.seen_s - backlog.since_s
        if duration_s < _REPORT_AFTER_S or backlog.seen_s == backlog.counted_s:
            return
        settings, is_limited = self._settings, backlog.held_s >= _LIMITED_SHARE * duration_s
        cap_per_s = settings.higher_cap_per_s if backlog.has_higher_cap else settings.cap_per_s
        found = ProducerBehind(
            client_id=client_id,
            principal=client.principal or "",
            host=client.host,
            window_requests=backlog.window_requests,
            window_bytes=backlog.window_bytes,
            client_setting=backlog.client_setting,
            broker_setting=settings.cap_key if is_limited else "",
            puts_per_s=cap_per_s,
            requests_per_s=backlog.requests / duration_s,
            waits_for_each_write=backlog is window.waiting,
        )
        self._behind[_key(client, client_id)] = found
        telemetry.BEHIND_TIME.add(
            backlog.seen_s - backlog.counted_s,
            client_id,
            found.client_setting or "none",
            found.broker_setting or "none",
        )
        backlog.counted_s = backlog.seen_s


def _key(client: Client, client_id: str) -> _ProducerKey:
    return client_id, client.principal or "", client.host


def _helpful_setting(batches: Batches, size_bytes: int, now_ms: int) -> str:
    """The producer's setting that limits a request of a full window."""
    if len(batches) > 1:
        return "max.request.size" if size_bytes >= _FULL_REQUEST_BYTES else "batch.size"
    ((_, header),) = batches
    max_ms = header[Field.MAX_TIMESTAMP]
    # A batch that reaches up to the present had room for all that there was.
    span_ms = max_ms - header[Field.BASE_TIMESTAMP]
    if size_bytes >= _LARGE_BATCH_BYTES and abs(now_ms - max_ms) >= span_ms:
        return "batch.size"
    # librdkafka needs a request for each partition. Idempotence allows no more than five.
    return "" if header[Field.PRODUCER_ID] >= 0 else "max.in.flight.requests.per.connection"
