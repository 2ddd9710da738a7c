"""What Kafka's remote log manager does for a partition that its broker leads."""

import copy
import time
from contextlib import contextmanager, suppress

from aquifer.common.v1.segment_pb2 import RemoteLogSegmentMetadata
from aquifer.metadata.v1 import kafka_cluster_service_pb2 as pb
from aquifer_core.ids import KafkaUuid
from grpc import StatusCode
from grpc.aio import AioRpcError

from simulation.kafka.stand_in.calls import COPIED, COPYING, DELETED, DELETING, FAILURES
from simulation.kafka.stand_in.log import now_ms

_READ_FAILURE_S = 60


class Leader:
    """One leader epoch of a tiered partition.

    `changed` brings a report forward, and `pause` precedes the deletion of an object.
    """

    def __init__(self, calls, view, changed, pause):
        self.view, self.partition, self.epoch = view, view.partition, view.partition.epoch
        self._calls, self._changed, self._pause = calls, changed, pause
        self._copying, self._failures = None, {}

    def uncopied(self):
        copied_end = self.view.copied_end()
        return [each for each in self.partition.segments[:-1] if each.end > copied_end]

    def expired(self):
        """Returns the segments to delete, and the log start without them. The plugin fails a listing at a gap."""
        found, start, gap = [], self.partition.start, self.view.gap()
        for segment in self.view.listed():
            if segment.segment_id.id == self._copying or (
                gap and gap.start <= segment.start_offset
            ):
                break
            if segment.state != DELETING and segment.end_offset >= start:
                if not self.partition.topic.has_expired(segment):
                    break
                start = segment.end_offset + 1
            found.append(segment)
        return found, start

    async def copy(self):
        with self._task(pb.KAFKA_TASK_COPY):
            while waiting := self.uncopied():
                self._copying = str(KafkaUuid.random())
                try:
                    await self._copy(waiting[0])
                finally:
                    self._copying = None

    async def expire(self):
        segments, start = copy.deepcopy(self.expired())
        for segment in segments:
            if segment.state == COPIED and segment.end_offset < self.partition.start:
                segment.state = COPYING  # The plugin shows it so, to keep Kafka from counting it.
        self.partition.raise_start(start)
        with self._task(pb.KAFKA_TASK_EXPIRATION):
            for segment in segments:
                await self._update(segment, DELETING)
                await self._pause()
                await self._calls.delete(segment)
                await self._update(segment, DELETED)

    async def read(self, segment):
        """Returns a remote segment's batches, or None if it is lost."""
        try:
            return await self._calls.download(segment)
        except AioRpcError as error:
            if error.code() not in (StatusCode.NOT_FOUND, StatusCode.DATA_LOSS):
                raise
            self._failed(pb.KAFKA_TASK_READ, error, segment.end_offset)
            return None

    def failures(self):
        """Yields the failures of the work that is still pending."""
        for task, (failure, first_s, last_s) in self._failures.items():
            is_recent = time.monotonic() - last_s < _READ_FAILURE_S
            is_pending = {
                pb.KAFKA_TASK_COPY: self.uncopied(),
                pb.KAFKA_TASK_EXPIRATION: self.expired()[0],
                pb.KAFKA_TASK_READ: is_recent and failure.offset >= self.partition.start,
            }
            if is_pending[task]:
                failure.for_ms = int(1000 * (time.monotonic() - first_s))
                yield failure

    async def _copy(self, local):
        segment = RemoteLogSegmentMetadata(
            segment_id={"topic_id_partition": self.partition.id, "id": self._copying},
            start_offset=local.base,
            end_offset=local.end - 1,
            broker_id=self._calls.broker_id,
            max_timestamp_ms=local.max_timestamp_ms,
            event_timestamp_ms=now_ms(),
            segment_size_bytes=len(local.data),
            state=COPYING,
            segment_leader_epochs=self.partition.epochs(local.base, local.end),
            txn_index_empty=not self._calls.is_outdated,
        )
        epochs = self.partition.epochs(end=local.end)
        await self._calls.add(segment)
        await self.view.until_shown(segment, COPYING)
        try:
            await self._calls.upload(segment, local.data, epochs)
        except AioRpcError:
            with suppress(AioRpcError):
                await self._calls.delete(segment)
            raise
        await self._update(segment, COPIED)
        if not segment.txn_index_empty:
            await self._calls.record_empty_index(segment)

    async def _update(self, segment, state):
        await self._calls.update(segment, state)
        await self.view.until_shown(segment, state)
        self._changed()

    @contextmanager
    def _task(self, task):
        try:
            yield
        except FAILURES as error:
            self._failed(task, error)
            raise
        self._failures.pop(task, None)

    def _failed(self, task, error, offset=0):
        now_s = time.monotonic()
        failure, first_s, _ = self._failures.get(task, (pb.ReportedFailure(task=task), now_s, 0))
        failure.count, failure.offset = failure.count + 1, offset
        if isinstance(error, AioRpcError):
            failure.reason, failure.error = error.code().name, error.details()
        self._failures[task] = failure, first_s, now_s
