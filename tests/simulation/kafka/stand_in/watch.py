"""The plugin's views of segment metadata, and the stream that keeps them current."""

import asyncio
import time
from contextlib import suppress

from aquifer.metadata.v1.segment_watch_service_pb2 import WatchSegmentsRequest
from grpc.aio import EOF

from simulation.kafka.stand_in.calls import COPIED, DEADLINE_S, DELETED, FAILURES

_HEARTBEAT_S = 10


class View:
    """The remote segments of a partition. It goes on answering during an outage."""

    def __init__(self, partition):
        self.partition, self.cursor, self.is_ready = partition, None, False
        self._segments, self._loaded = {}, {}

    def begin_again(self):
        self.cursor, self._loaded = None, {}

    def apply(self, update):
        if update.reset:
            self.begin_again()
        for change in update.changes:
            if change.HasField("segment"):
                self._loaded[change.segment.segment_id.id] = change.segment
        if update.HasField("cursor"):
            self.cursor = update.cursor
        if update.caught_up:
            self._segments, self.is_ready = self._loaded, True

    def listed(self):
        left = (each for each in self._segments.values() if each.state != DELETED)
        return sorted(left, key=lambda each: each.start_offset)

    def finished(self):
        return [each for each in self.listed() if each.state == COPIED]

    def find(self, offset):
        return next((e for e in self.finished() if e.start_offset <= offset <= e.end_offset), None)

    def copied_end(self):
        return max((each.end_offset + 1 for each in self.finished()), default=0)

    def gap(self):
        """Returns the first offsets of the log that are neither local nor in a finished segment."""
        offset, end = self.partition.start, self.partition.local_start
        for segment in self.finished():
            if offset < segment.start_offset:
                return range(offset, min(end, segment.start_offset))
            offset = max(offset, segment.end_offset + 1)
        return range(offset, end)

    async def until_shown(self, segment, state):
        key, pause_s = segment.segment_id.id, 0.02
        async with asyncio.timeout(DEADLINE_S):
            while key not in self._segments or self._segments[key].state < state:
                await asyncio.sleep(pause_s := min(2 * pause_s, 1))


class Watch:
    """One stream for all `views`, which are by partition. It resumes from their cursors."""

    def __init__(self, calls):
        self.views, self._calls, self._history = {}, calls, None

    async def run(self):
        while True:
            call = self._calls.watch()
            try:
                with suppress(*FAILURES, asyncio.InvalidStateError):
                    await self._follow(call)
            finally:
                call.cancel()
            await asyncio.sleep(1)

    async def _follow(self, call):
        await call.write(WatchSegmentsRequest())
        if not self._continues(await call.read()):
            return
        sent = {}
        sending = asyncio.create_task(self._send_changes(call, sent))
        try:
            while self._continues(response := await call.read()):
                for update in response.updates:
                    if update.error:
                        return
                    if update.id in sent:
                        sent[update.id].apply(update)
        finally:
            sending.cancel()

    def _continues(self, response):
        """Whether the stream goes on. The history of another database voids the cursors."""
        if response is EOF:
            return False
        before, self._history = self._history, response.history
        if before in (None, response.history):
            return True
        for view in self.views.values():
            view.begin_again()
        return False

    async def _send_changes(self, call, sent):
        last_id, sent_s = 0, time.monotonic()
        while True:
            wanted, known = set(self.views.values()), set(sent.values())
            request = WatchSegmentsRequest(removed=[n for n in sent if sent[n] not in wanted])
            for number in request.removed:
                del sent[number]
            for partition, view in self.views.items():
                if view not in known:
                    sent[last_id := last_id + 1] = view
                    topic = request.added.add(
                        topic_id=partition.id.topic_id, name=partition.id.topic
                    )
                    topic.partitions.add(id=last_id, partition=partition.number, cursor=view.cursor)
            if request.ByteSize() or time.monotonic() - sent_s > _HEARTBEAT_S:
                with suppress(*FAILURES, asyncio.InvalidStateError):  # The reader sees it too.
                    await call.write(request)
                sent_s = time.monotonic()
            await asyncio.sleep(0.25)
