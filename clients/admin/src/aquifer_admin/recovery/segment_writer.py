"""Writes the segments that a rebuild has planned to the database."""

from collections import deque
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass
from typing import Final

from aquifer.common.v1 import segment_pb2
from aquifer.metadata.v1.cluster_recovery_service_pb2 import SegmentRun
from aquifer_client.rebuild.plan import DELETING, FINISHED, Action, PlannedSegment
from aquifer_core.cluster_metadata.trash import REBUILT
from aquifer_core.concurrency.fan_out import in_order
from aquifer_core.errors import InvalidRequestError, PreconditionError

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.output.progress import Advance, Progress
from aquifer_admin.recovery.rebuild_plan import PlannedSegments
from aquifer_admin.services.metadata import Metadata

_REASON: Final = f"{REBUILT} from the object store"
_SEGMENTS_PER_REQUEST: Final = 1000
_BYTES_PER_REQUEST: Final = 1024**2
_REQUESTS_AT_ONCE: Final = 4
_REQUEST_S: Final = 60.0


@dataclass(slots=True)
class _Queue:
    """The segments of a partition that are yet to be written.

    Attributes:
        end_offset: The highest offset of the segments that have left the queue.
        takes_bulk: False once the service has declined a bulk append for the partition.
        has_refusal: The service has rejected one of the partition's segments.
    """

    segments: deque[PlannedSegment]
    end_offset: int = -1
    takes_bulk: bool = True
    has_refusal: bool = False

    def appendable(self) -> Iterator[PlannedSegment]:
        """Yields the segments at the front of the queue that can be written in a bulk request.

        Each must be new to the database, and must start after all earlier segments of the queue.
        """
        end_offset = self.end_offset
        for segment in self.segments:
            is_new = segment.action is Action.ADD and not segment.is_known
            if not (self.takes_bulk and is_new) or segment.metadata.start_offset <= end_offset:
                return
            end_offset = segment.metadata.end_offset
            yield segment

    def pop(self) -> PlannedSegment:
        """Removes the first segment."""
        segment = self.segments.popleft()
        self.end_offset = max(self.end_offset, segment.metadata.end_offset)
        return segment


async def write_segments(
    peer: Metadata, planned: PlannedSegments, progress: Progress
) -> dict[str, str]:
    """Writes the planned segments to the database, and returns the rejections by segment id.

    Small partitions are grouped into one request. It is safe to repeat.
    """
    counts = {key: sum(1 for _ in _missing(segments)) for key, segments in planned.items()}
    writer = _Writer(peer, progress("writing metadata", sum(counts.values())))

    async def groups() -> AsyncIterator[list[_Queue]]:
        """Yields the queues in groups that fit into one request. A larger queue goes alone."""
        group, size = list[_Queue](), 0
        for key in filter(counts.get, counts):  # Partitions with nothing to write are skipped.
            if group and size + counts[key] > _SEGMENTS_PER_REQUEST:
                yield group
                group, size = [], 0
            group.append(_Queue(deque(_missing(planned[key]))))
            size += counts[key]
        yield group

    async with aclosing(in_order(groups(), writer.write, _REQUESTS_AT_ONCE)) as writes:
        async for _ in writes:
            pass
    return writer.refused


class _Writer:
    """Writes the segments in per-partition queues, in bulk where possible.

    Whatever the service does not accept in bulk is written singly, which yields the exact
    rejections.

    Attributes:
        refused: The reason for each rejected segment, by id.
    """

    def __init__(self, peer: Metadata, advance: Advance) -> None:
        self.refused: dict[str, str] = {}
        self._peer = peer
        self._advance = advance

    async def write(self, queues: Sequence[_Queue]) -> None:
        while queues := [queue for queue in queues if queue.segments]:
            await self._append(queues)
            await in_parallel(self._write_singly(queue) for queue in queues if queue.segments)

    async def _append(self, queues: Sequence[_Queue]) -> None:
        """Sends one bulk request with a run of new segments from the front of each queue.

        Accepted runs leave their queues. A queue whose run is declined is written singly from then
        on.
        """
        runs, count, size_bytes = list[tuple[_Queue, list[PlannedSegment]]](), 0, 0
        for queue in queues:
            run = []
            for segment in queue.appendable():
                if count >= _SEGMENTS_PER_REQUEST or size_bytes >= _BYTES_PER_REQUEST:
                    break
                run.append(segment)
                count, size_bytes = count + 1, size_bytes + segment.metadata.ByteSize()
            if run:
                runs.append((queue, run))
        if not runs:
            return
        append = self._peer.append_rebuilt_segments.within(max(self._peer.timeout_s, _REQUEST_S))
        # The indexes of the accepted runs. If the request is refused, all runs count as declined.
        appended = set[int]()
        with suppress(PreconditionError, InvalidRequestError):
            response = await append(
                runs=[SegmentRun(segments=map(PlannedSegment.finished, run)) for _, run in runs]
            )
            appended.update(response.appended_runs)
        for number, (queue, run) in enumerate(runs):
            queue.takes_bulk = number in appended
            if queue.takes_bulk:
                for _ in run:
                    queue.pop()
                self._advance(len(run))

    async def _write_singly(self, queue: _Queue) -> None:
        """Writes a queue's segments one by one, until the next one can be appended in bulk.

        Most segments are recorded as finished. A segment with the action `RETIRE` has been replaced
        by another, and is recorded as being deleted. It is not retired after a rejection in its
        partition, because the rejected segment may be its replacement.
        """
        while queue.segments and next(queue.appendable(), None) is None:
            segment = queue.pop()
            try:
                if segment.action is not Action.RETIRE:
                    await _write(self._peer, segment, FINISHED)
                elif not queue.has_refusal:
                    # The write is refused if metadata has already deleted the segment. That is no
                    # failure, and a scrub will remove the segment's objects.
                    with suppress(PreconditionError):
                        await _write(self._peer, segment, DELETING)
            except (PreconditionError, InvalidRequestError) as error:
                self.refused[segment.metadata.segment_id.id] = error.message
                queue.has_refusal = True
            self._advance(1)


def _missing(segments: Sequence[PlannedSegment]) -> Iterator[PlannedSegment]:
    """Yields the segments to write. Retirements come last, so that their replacements are recorded first."""
    yield from (segment for segment in segments if segment.action in (Action.ADD, Action.FINISH))
    yield from (segment for segment in segments if segment.action is Action.RETIRE)


async def _write(
    peer: Metadata, segment: PlannedSegment, state: segment_pb2.RemoteLogSegmentState.ValueType
) -> None:
    """Adds a segment if necessary and sets its state."""
    if not segment.is_known:
        await peer.add_remote_log_segment_metadata(metadata=segment.started())
    await peer.update_remote_log_segment_metadata(update=segment.update(state, _REASON))
