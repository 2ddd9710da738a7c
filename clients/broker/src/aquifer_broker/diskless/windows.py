"""Finds producers that wait for responses before they can send more, and are falling behind.

A producer has a *window*: a limited number of requests in flight. It is *stalled* while its window
is full, and has a *backlog* if it then holds records that it cannot send. The protocol tells
neither the window's size nor the backlog, so both are inferred from the requests of a connection. A
wrong guess changes only when a WAL file is uploaded, or when the producer sends its records to that
file.

WAL files are normally uploaded once per interval. A producer that is behind gets *early uploads*,
up to a *cap* of uploads a second. A *paced* producer is asked to pause until the open file is about
to close. A request is *fresh* if it has a record that was created just before it was sent.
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
    """A summary of a request that has no response yet.

    Attributes:
        is_fresh: One of its batches has not waited long and ends with a new record.
        is_full: It is large enough to have left records behind.
        is_overdue: One of its large batches has a timestamp that is far from the present.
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
        since_s: When the run began.
        counted_s: The time up to which the run is counted in the metric.
        seen_s: When the run was last confirmed.
        held_s: The total time for which the cap on uploads has delayed the run's files.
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
        size: The window's inferred size: the requests in flight when the producer last stalled. It
            is 0 while unknown, as after more requests than that were in flight.
        has_true_times: The producer's timestamps are known to be times of sending, because a fresh
            batch and another had timestamps close to each other.
        refuted_s: When an early upload last disproved a backlog that was inferred from request
            sizes.
        resumes_s: When the producer may send again after a stall; -inf once it has sent.
        backlog: The current run of full windows that left records behind.
        waiting: The current run in which the client waits for each write.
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
        # When the last request arrived, and when the first response after an arrival was last sent.
        self._arrived_s = self._room_since_s = -inf
        self._in_flight_at_arrival = 0  # The requests in flight just after the last one arrived.
        # How many requests in a row followed a response at once, and how many were then in flight.
        self._lockstep_requests = self._lockstep_size = 0
        # The partition that last sent a large batch of old records, and when it did.
        self._lagging_partition: TopicIdPartition | None = None
        self._lagging_s = -inf
        self._ended_full = False  # The last full window ended with a request that was not small.
        self._fresh_at_ms: int | None = None  # The last timestamp seen that was near the present.

    @property
    def is_stalled(self) -> bool:
        """Whether the window is full, so that records wait for a response.

        A window of one does not count, since its producer may have nothing to send before the
        response.
        """
        return len(self.in_flight) == self.size > 1

    def add(self, batches: Batches, now_s: float, now_ms: int, interval_s: float) -> None:
        """Adds a request that has just arrived, and updates the inferred `size` of the window.

        The *silence* is the time from the previous request to the first response after it, and the
        *gap* is the time from that response to this request.
        """
        self.resumes_s = -inf
        fresh_s = max(interval_s, _MIN_FRESH_S)
        sent = self._summarize(batches, now_s, now_ms, fresh_s * 1000)
        self.pacing.note_request(now_s, interval_s, is_full=sent.is_full)
        self.rotation.note_request([partition for partition, _ in batches], now_s)
        silence_s = self._room_since_s - self._arrived_s
        gap_s = now_s - self._room_since_s
        # A long silence and a short gap show a stall: the producer sent as soon as it could. So the
        # requests that were in flight during the silence filled its window.
        if silence_s >= interval_s / 2 and gap_s < fresh_s / 2:
            self.size = self._in_flight_at_arrival
        # While files close early for other producers, no silence is long. The window then shows as
        # lockstep: equally many requests are in flight each time, and one follows a response at once.
        if silence_s >= 0:  # It is negative if no response was sent since the previous request.
            is_in_lockstep = gap_s < _LOCKSTEP_GAP_SHARE * silence_s
            is_in_lockstep &= self._in_flight_at_arrival == self._lockstep_size
            self._lockstep_requests = self._lockstep_requests + 1 if is_in_lockstep else 0
            self._lockstep_size = self._in_flight_at_arrival
        if self._lockstep_requests >= _LOCKSTEP_REQUESTS and not self.size:
            self.size = self._lockstep_size
        self.in_flight.append(sent)
        self.in_flight_bytes += sent.size_bytes
        self._arrived_s, self._in_flight_at_arrival = now_s, len(self.in_flight)
        # More requests in flight than a guess allows disprove that guess.
        if len(self.in_flight) > self.size:
            self.size = 0
        if len(self.in_flight) > self._lockstep_size:
            self._lockstep_requests = 0

    def remove(self, now_s: float) -> None:
        """Removes the oldest request in flight, whose response is being sent."""
        if len(self.in_flight) == self._in_flight_at_arrival:
            self._room_since_s = now_s
        self.responded_s = now_s
        self.in_flight_bytes -= self.in_flight.popleft().size_bytes
        if not self.in_flight:
            self.turns.answered_s = now_s

    def leaves_records_behind(self, now_s: float) -> bool:
        """Returns whether the producer seems to have more records than its full window could take.

        Call it once each time the window becomes full. If a request in flight is fresh, the
        producer is behind only if one of its partitions lagged recently. Otherwise the sizes of the
        requests decide.
        """
        if any(request.is_fresh for request in self.in_flight):
            self._ended_full = False
            return self._lagging_partition is not None and now_s - self._lagging_s < _EVIDENCE_S
        # A single small request had room for more records, so only true timestamps can show a lag.
        if not self.has_true_times and self.size == 1 and self.in_flight_bytes < _LARGE_BATCH_BYTES:
            return False
        # Old timestamps may be event times or come from a wrong clock, so sizes decide. A producer
        # that has sent everything ends its window with a small request. Sizes vary, so the producer
        # counts as caught up only after two such windows in a row.
        mean_bytes = self.in_flight_bytes / len(self.in_flight)
        previous_ended_full = self._ended_full
        last_bytes = self.in_flight[-1].size_bytes
        if self.in_flight[0].arrived_s < self.pacing.ends_s:
            # The window spans the end of a pause. The last request may then be large only because
            # it has the records of that pause, so the smallest request is judged instead.
            last_bytes = min(request.size_bytes for request in self.in_flight)
        self._ended_full = last_bytes >= _FULL_SHARE * mean_bytes
        return self._ended_full or previous_ended_full

    def _summarize(self, batches: Batches, now_s: float, now_ms: int, fresh_ms: float) -> _Sent:
        """Returns the summary of a request, and updates `has_true_times` and the lagging partition.

        A timestamp is *recent* if it is within `fresh_ms` of the present. A partition *lags* if it
        sends a large batch that is over twice `fresh_ms` old. The partition is remembered as
        lagging until it sends a batch that is small or is not that old.
        """
        total_bytes, lagging = 0, None
        is_fresh = has_large = is_overdue = False
        for partition, header in batches:
            size_bytes = LOG_OVERHEAD_BYTES + header[Field.LENGTH]
            max_ms = header[Field.MAX_TIMESTAMP]
            age_ms = now_ms - max_ms
            total_bytes += size_bytes
            if not self.has_true_times and self._fresh_at_ms is not None:
                # A timestamp just after an earlier recent one shows true times, even if it is old
                # by now. The second batch of a burst may have waited for a whole upload.
                self.has_true_times = 0 < max_ms - self._fresh_at_ms < fresh_ms
            if size_bytes >= _LARGE_BATCH_BYTES:
                has_large = True
                is_overdue |= abs(age_ms) > _OVERDUE_MS
                if age_ms > 2 * fresh_ms:
                    lagging = partition
                    continue
            if not is_fresh and -fresh_ms < age_ms < fresh_ms:
                # The batch ends with a recent record. It is fresh unless its first record is old.
                is_fresh = now_ms - header[Field.BASE_TIMESTAMP] < _LONG_WAIT_MS
                # Two different recent timestamps also show true times.
                self.has_true_times |= self._fresh_at_ms not in (None, max_ms)
                self._fresh_at_ms = max_ms
            if self._lagging_partition is not None and partition == self._lagging_partition:
                self._lagging_partition = None
        if lagging is not None:
            self._lagging_partition, self._lagging_s = lagging, now_s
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
        self._random = random.Random(0)
        self._windows: dict[Client, _Window] = {}
        # The producers to report: those that were behind lately, and those that lost a transaction
        # while they were behind.
        self._behind: TTLCache[_ProducerKey, ProducerBehind] = TTLCache(
            CLIENTS_BEHIND.most, _REPORT_FOR_S, self._now_s
        )
        self._lost_transactions: TTLCache[_ProducerKey, ProducerBehind] = TTLCache(
            CLIENTS_BEHIND.most, _REPORT_LOST_TRANSACTION_FOR_S, self._now_s
        )
        for writer in writers:
            writer.is_expected = partial(self._holds_records_back, writer)

    def reconfigure(self, settings: DisklessSettings) -> None:
        """Applies the limits on uploads, here and in the writers."""
        self._settings = settings
        for writer in self._writers:
            writer.policy.interval_s = settings.interval_s

    def sent(self, client: Client, client_id: str | None, batches: Batches) -> bool:
        """Notes a Produce request, and asks for an early upload if its producer needs one.

        Call it for a request whose response is deferred, after its diskless `batches`, if any, were
        given to the writers. Early uploads serve a producer with a backlog, one that waits for each
        write, and one whose many partitions take turns in its window.

        Returns:
            Whether the caller must call `responded` for this request. Connections that have sent no
                diskless batches are not tracked.
        """
        if (window := self._windows.get(client)) is None:
            if not batches:
                return False
            window = self._windows[client] = _Window(shortened(client_id or "", _CLIENT_ID_LENGTH))
            # A producer that connects again has recovered from any lost transaction.
            self._lost_transactions.pop(_key(client, window.client_id), None)
        now_s, interval_s = self._now_s(), self._settings.interval_s
        waits_for_each_write = self._is_waiting(window, batches, now_s)
        window.add(batches, now_s, self._clock.now_ms(), interval_s)
        is_full = len(window.in_flight) == window.size
        if is_full:
            self._update_backlog(window, batches, now_s)
        backlog = window.backlog
        if backlog is not None and now_s - backlog.seen_s < _FLUSH_EARLY_FOR_S:
            # The backlog was confirmed recently, so the producer gets early uploads.
            backlog.requests += 1
            cap_per_s = self._choose_cap_per_s(window, backlog)
            cap_delay_s = max(
                self._flush_early(writer, client, window, backlog, cap_per_s)
                for writer in self._writers
            )
            if is_full:  # Only with a full window does the cap's delay hold the producer up.
                backlog.held_s += cap_delay_s
            window.waiting = None
        elif waits_for_each_write:
            self._serve_waiting(client, window, now_s)
        else:
            window.waiting = None
        if is_full and self._refilled_promptly(window, now_s):
            self._serve_rotation(client, window)
        return True

    def responded(self, client: Client) -> int:
        """Notes the response to the client's oldest request that was passed to `sent`.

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

        If the producer was behind with a window of one request, `behind` reports it for an hour, or
        until it connects again.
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
        """Returns the producers to report as behind.

        These had been behind for 2 s at some time in the last 10 s, or lost a transaction while
        they were behind in the last hour.
        """
        self.check()
        found = dict(self._lost_transactions.items())
        for key, producer in self._behind.items():
            found.setdefault(key, producer)
        return list(found.values())[: CLIENTS_BEHIND.most]

    def _holds_records_back(self, writer: WalWriter, client: Client, closed_s: float) -> bool:
        """Returns whether `writer` can expect more records soon from a paced producer.

        `closed_s` is when the writer's last file closed. A producer with a backlog is not paced.
        """
        window, interval_s = self._windows.get(client), self._settings.interval_s
        if window is None or window.backlog is not None or client.gone:
            return False
        if not (client.may_pause and self._settings.paces_producers):
            return False
        if window.is_stalled:
            # The producer sends again once its oldest request is answered. That is soon if the
            # request is in a file that has closed already, and if uploads are fast.
            is_store_fast = writer.policy.round_trip_s < _AWAITED_ROUND_TRIP_INTERVALS * interval_s
            return is_store_fast and window.in_flight[0].arrived_s <= closed_s
        # The producer is in the pause after a stall, or that pause has just ended.
        return self._now_s() < window.resumes_s + interval_s / 2

    def _is_waiting(self, window: _Window, batches: Batches, now_s: float) -> bool:
        """Notes a request in the window's turns, and returns whether the client waits for each write.

        Call it before `window.add`. If both the upload interval and the writers' round trips are
        under `_LONG_TURN_S`, waiting costs little, so it notes nothing and returns False.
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

    def _refilled_promptly(self, window: _Window, now_s: float) -> bool:
        """Whether a window that has just become full did so soon after it had room."""
        free_s = max(window.responded_s, window.pacing.ends_s)
        return now_s - free_s < max(self._settings.interval_s, _MIN_FRESH_S) / 2

    def _serve_rotation(self, client: Client, window: _Window) -> None:
        """Asks for an early upload for a producer that sends one partition in each request.

        Its partitions take turns in its full window. The upload is requested only if the usual rate
        of uploads gives them too few turns.
        """
        settings, needed_per_s = self._settings, window.rotation.uploads_per_s(window.size)
        if needed_per_s * settings.interval_s > 1:
            # librdkafka skips partitions while its window is full. With evenly spaced uploads it
            # can skip the same partitions every time, so the rate is varied at random.
            cap_per_s = min(
                needed_per_s / self._random.uniform(0.4, 1.6), settings.higher_cap_per_s
            )
            for writer in self._writers:
                writer.flush_early(client, window.in_flight[-1].arrived_s, cap_per_s)

    def _update_backlog(self, window: _Window, batches: Batches, now_s: float) -> None:
        """Starts, continues or ends the backlog of a window that has just become full.

        There is a backlog if the producer refilled its window promptly, and seems to have more
        records than the window could take.
        """
        backlog = window.backlog
        seems_behind = self._refilled_promptly(window, now_s)
        if backlog is not None and not window.has_true_times:
            # Only sizes suggested this backlog. A steady load has equally large requests too, but
            # they shrink when early uploads bring responses sooner.
            seems_behind &= window.in_flight_bytes >= _FULL_SHARE * backlog.window_bytes
            was_seen_only_once = backlog.since_s == backlog.seen_s
            if not seems_behind and was_seen_only_once:
                window.refuted_s = now_s  # The first early upload has disproved the backlog.
        was_refuted_recently = now_s - window.refuted_s <= _EVIDENCE_S
        # A window of a whole WAL file or more fills files by itself, and needs no early uploads.
        is_below_file_size = 0 < window.in_flight_bytes < self._settings.file_bytes
        may_have_backlog = seems_behind and not was_refuted_recently and is_below_file_size
        if not (may_have_backlog and window.leaves_records_behind(now_s)):
            window.backlog = None
            return
        if backlog is None or now_s - backlog.seen_s > _EVIDENCE_S:
            backlog = window.backlog = _Backlog(since_s=now_s, counted_s=now_s)
        backlog.seen_s = now_s
        window.pacing.rest(now_s + _EVIDENCE_S)  # A producer that is behind is not asked to pause.
        backlog.window_requests, backlog.window_bytes = window.size, window.in_flight_bytes
        if batches:
            size_bytes = window.in_flight[-1].size_bytes
            backlog.client_setting = _helpful_setting(batches, size_bytes, self._clock.now_ms())

    def _serve_waiting(self, client: Client, window: _Window, now_s: float) -> None:
        """Asks for an early upload for a client that waits for the result of each write.

        The upload starts once the client has sent all the requests that it sends together. The
        method also updates `window.waiting`, from which the client is reported as behind, and
        suspends the client's pacing.
        """
        if (waiting := window.waiting) is None or now_s - waiting.seen_s > _REPORT_AFTER_S:
            waiting = window.waiting = _Backlog(since_s=now_s, counted_s=now_s)
        waiting.seen_s = now_s
        waiting.requests += 1
        waiting.window_requests = len(window.in_flight)
        waiting.window_bytes = window.in_flight_bytes
        window.pacing.rest(now_s + _EVIDENCE_S)
        if window.turns.wants_upload(now_s, self._settings.interval_s):
            # `flush_early` returns the time by which the cap delays the upload.
            waiting.held_s += max(
                writer.flush_early(client, now_s, self._settings.cap_per_s)
                for writer in self._writers
            )

    def _choose_cap_per_s(self, window: _Window, backlog: _Backlog) -> float:
        """Returns the most uploads a second that the request which has just arrived may cause.

        That is the usual cap, or the higher cap for two kinds of producer. The choice of the higher
        cap is also noted in `backlog`.
        """
        settings = self._settings
        # With a single request in flight, a producer needs an upload for each request. It gets the
        # higher cap if its batches are large and old, and the usual cap has not ended its backlog.
        is_stuck_with_window_of_one = (
            window.size == 1
            and window.in_flight[-1].is_overdue
            and backlog.seen_s - backlog.since_s >= _HURRY_AFTER_S
        )
        # A producer that sends one partition in each request gets the higher cap if it has so many
        # partitions that it would need even more.
        if (
            not is_stuck_with_window_of_one
            and window.rotation.uploads_per_s(window.size) <= settings.higher_cap_per_s
        ):
            return settings.cap_per_s
        if not backlog.has_higher_cap:
            backlog.has_higher_cap = True
            backlog.held_s = 0.0  # From here on, only delays by the higher cap count.
        return settings.higher_cap_per_s

    def _flush_early(
        self,
        writer: WalWriter,
        client: Client,
        window: _Window,
        backlog: _Backlog,
        cap_per_s: float,
    ) -> float:
        """Asks `writer` for an early upload if its open file has enough of the client's requests.

        At first a file must have a whole window, which needs the fewest uploads. If the backlog
        lasts for `_SPLIT_AFTER_S`, half a window is enough, so that one half is uploaded while the
        other is received or committed. The window is split only if the cap allows two uploads in a
        round trip, since the halves would otherwise wait for each other.

        Returns the seconds by which the cap delays the upload.
        """
        requests_per_file, in_flight = window.size, len(window.in_flight)
        has_backlog_lasted = backlog.seen_s - backlog.since_s >= _SPLIT_AFTER_S
        uploads_per_round_trip = writer.policy.round_trip_s * cap_per_s
        if has_backlog_lasted and uploads_per_round_trip >= 2:
            # A window of 5 is split into 3 requests, and then the 2 that fill the window.
            half = (window.size + 1) // 2 if in_flight < window.size else window.size // 2
            requests_per_file = max(1, half)
        if not window.size or in_flight < requests_per_file:  # A size of 0 means unknown.
            return 0.0
        # The writer closes its file only if that has all of the last `requests_per_file` requests.
        return writer.flush_early(client, window.in_flight[-requests_per_file].arrived_s, cap_per_s)

    def _report(self, client: Client, window: _Window, backlog: _Backlog) -> None:
        """Records a producer as behind, and adds the time since the last report to the metric.

        It does nothing if the backlog has lasted less than `_REPORT_AFTER_S`, or was not confirmed
        since the last report.
        """
        client_id, duration_s = window.client_id, backlog.seen_s - backlog.since_s
        if duration_s < _REPORT_AFTER_S or backlog.seen_s == backlog.counted_s:
            return
        settings = self._settings
        is_limited_by_cap = backlog.held_s >= _LIMITED_SHARE * duration_s
        cap_per_s = settings.higher_cap_per_s if backlog.has_higher_cap else settings.cap_per_s
        producer = ProducerBehind(
            client_id=client_id,
            principal=client.principal or "",
            host=client.host,
            window_requests=backlog.window_requests,
            window_bytes=backlog.window_bytes,
            client_setting=backlog.client_setting,
            broker_setting=settings.cap_key if is_limited_by_cap else "",
            puts_per_s=cap_per_s,
            requests_per_s=backlog.requests / duration_s,
            waits_for_each_write=backlog is window.waiting,
        )
        self._behind[_key(client, client_id)] = producer
        telemetry.BEHIND_TIME.add(
            backlog.seen_s - backlog.counted_s,
            client_id,
            producer.client_setting or "none",
            producer.broker_setting or "none",
        )
        backlog.counted_s = backlog.seen_s


def _key(client: Client, client_id: str) -> _ProducerKey:
    return client_id, client.principal or "", client.host


def _helpful_setting(batches: Batches, size_bytes: int, now_ms: int) -> str:
    """Returns the producer setting to raise so that its window holds more; empty if none helps.

    `batches` and `size_bytes` describe the request that filled the window.
    """
    if len(batches) > 1:
        return "max.request.size" if size_bytes >= _FULL_REQUEST_BYTES else "batch.size"
    ((_, header),) = batches
    max_ms = header[Field.MAX_TIMESTAMP]
    # A large batch was full, and left records behind, if its newest record is older than the time
    # that the batch spans. A batch that reaches up to the present had room for all records.
    span_ms = max_ms - header[Field.BASE_TIMESTAMP]
    if size_bytes >= _LARGE_BATCH_BYTES and abs(now_ms - max_ms) >= span_ms:
        return "batch.size"
    # Larger batches would not help, as when librdkafka sends a request for each partition. More
    # requests in flight would, but an idempotent producer cannot have more than five.
    return "" if header[Field.PRODUCER_ID] >= 0 else "max.in.flight.requests.per.connection"
