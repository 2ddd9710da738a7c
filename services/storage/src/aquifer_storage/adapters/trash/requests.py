"""Picks up trash requests from the metadata service, and renews their leases while they run.

A trash request is a restore or an erasure of one topic's deleted records. Saving a request reserves
it for this service for ten seconds, which is its lease. A request is *due* while no service holds
its lease. Every step can be repeated, so any storage service may continue a due request.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

import structlog
from aquifer.metadata.v1 import trash_service_pb2 as pb
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_core import errors
from aquifer_core.concurrency.fan_out import together
from aquifer_core.runtime.patience import while_it_changes
from aquifer_rpc.channel import Channel
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_storage.domain.trash.entries import TrashEntries, TrashEntry

logger = structlog.get_logger(__name__)

_MAX_RUNNING: Final = 8
_RENEWAL_S: Final = 2.0
_UPDATE_DEADLINE_S: Final = 7.0
"""This plus `_RENEWAL_S` is less than the lease, so a cut-off service stops before another begins."""
_RESULTS_DEADLINE_S: Final = 120.0
_MAX_FAILURES: Final = 1_000
_PAGE: Final = 500
_TRANSIENT_ERRORS: Final = (
    errors.UnavailableError,
    errors.DeadlineExceededError,
    errors.QuotaExceededError,
)


class Attempt:
    """One attempt at a request. The work changes `request`, and each renewal of the lease saves it."""

    def __init__(self, channel: Channel, request: pb.TrashRequest) -> None:
        self.metadata = MetadataServiceClient(channel)
        self.request = request
        self._saving = asyncio.Lock()

    async def run(self, work: Callable[[Attempt], Awaitable[None]]) -> None:
        """Runs `work` while renewing the request's lease, and then saves the outcome.

        An `AquiferError` that is not transient finishes the request with a failure. A transient or
        unexpected error leaves the request to a later attempt.

        Raises:
            UnavailableError: The request needs another attempt.
            ConcurrentUpdateError: This attempt has lost the request.
        """
        await self.save()
        is_over = asyncio.Event()

        async def renew() -> None:
            """Renews the lease every `_RENEWAL_S` until the work is over."""
            while not is_over.is_set():
                try:
                    await asyncio.wait_for(is_over.wait(), _RENEWAL_S)
                except TimeoutError:
                    await self.save()

        async def finish() -> None:
            """Does the work, and notes its outcome in the request.

            `error` says why the request needs another attempt. `failures` are final.
            """
            try:
                await work(self)
                self.request.is_finished = True
            except _TRANSIENT_ERRORS as error:
                self.request.error = error.message
            except errors.ConcurrentUpdateError:  # This attempt has lost the request.
                raise
            except errors.AquiferError as error:
                self.request.failures.insert(0, error.message)
                self.request.is_finished = True
            except Exception as error:
                logger.exception("trash_request_failed", topic=self.request.topic)
                self.request.error = repr(error)
            is_over.set()

        await together(renew(), finish())
        await self.save()
        if not self.request.is_finished:
            raise errors.UnavailableError(self.request.error)

    async def save(self, results: pb.TrashRequest | None = None) -> None:
        """Saves the request with `results` merged into it, which also renews the lease.

        Raises:
            ConcurrentUpdateError: This attempt has lost the request: it was changed elsewhere, or
                the metadata service has finished it with a failure.
        """
        async with self._saving:
            sent = pb.UpdateTrashRequestRequest(request=self.request)
            sent.request.MergeFrom(results or pb.TrashRequest())
            del sent.request.failures[_MAX_FAILURES:]
            deadline_s = _RESULTS_DEADLINE_S if results else _UPDATE_DEADLINE_S
            answer = await self.metadata.update_trash_request.within(deadline_s).send(sent)
            if answer.request.is_finished and not sent.request.is_finished:
                # The metadata service has finished the request itself, with a failure.
                raise errors.ConcurrentUpdateError(answer.request.failures[0])
            # A mere renewal takes only the new revision, because the work may have changed
            # `self.request` during the call.
            if results:
                self.request.CopyFrom(answer.request)
            self.request.revision = answer.request.revision

    def begin(self, stage: str) -> None:
        """Starts a new stage in the progress that the operator sees."""
        self.request.stage, self.request.done = stage, 0

    async def starts(self) -> dict[int, pb.KeptRecords]:
        """Returns the current kept start and log start of the topic's partitions, by partition."""
        asked = pb.ListKeptRecordsRequest(topic=self.request.topic)
        topic_id, pages = self.request.topic_id, self.metadata.list_kept_records.send(asked)
        rows = [row async for page in pages for row in page.partitions]
        return {e.partition.partition: e for e in rows if e.partition.topic_id == topic_id}

    async def raise_kept_starts(self) -> None:
        """Raises the kept starts that the request names."""
        starts = self.request.kept_starts
        for first in range(0, len(starts), _PAGE):
            await self.metadata.raise_kept_starts(starts=starts[first : first + _PAGE])

    async def await_arrivals(self) -> list[str]:
        """Waits until the topic's segments that are already being deleted have arrived in the trash.

        Returns an empty list, or one failure message if the deletions stop making progress.
        """
        self.begin("waiting for deletions")
        topic = self.request.topic
        asked = pb.CountArrivalsRequest(topic=topic, for_restore=self.request.HasField("restore"))

        async def count() -> int:
            answer = await self.metadata.count_arrivals.send(asked)
            # The next polls then ignore deletions that begin during the wait.
            asked.begun_until_ms = answer.begun_until_ms
            return answer.segments.get(self.request.topic_id, 0)

        left = await while_it_changes(count)
        message = (
            f"a manager or Apache Kafka has yet to move deleted segments of {topic} to the trash "
            f"({left:,} left); see `aquifer status`"
        )
        return [message] if left else []


def is_erased(
    request: pb.TrashRequest, kept: Mapping[int, pb.KeptRecords], entries: TrashEntries
) -> Callable[[TrashEntry], bool]:
    """Returns a predicate that tells whether an erasure request covers a trash entry of its topic.

    The erasure covers a segment in either of two cases:

    - The segment ends below its partition's kept start. `kept` has the kept starts by partition.
    - The operator saw the segment when requesting the erasure. That is, the segment was deleted no
      later than `deleted_until_ms`, and ends below its partition's offset in `below_offsets`.

    If the erasure names a cluster, it covers only the segments that this cluster deleted.
    """
    erasure = request.erasure

    def test(entry: TrashEntry) -> bool:
        partition = entries.partition_of(entry).partition
        erase_below = kept[partition].kept_start_offset if partition in kept else 0
        if entry.deleted_ms <= erasure.deleted_until_ms:
            erase_below = max(erase_below, erasure.below_offsets.get(partition, 0))
        # An erasure with an empty cluster digest applies to the deletions of every cluster.
        return entry.end_offset < erase_below and erasure.cluster_digest in (
            "",
            entry.cluster_digest,
        )

    return test


class TrashRequests:
    """Runs an attempt at each request that is due. Its owner enters `loop`, and calls `close` after leaving it."""

    def __init__(
        self, channel: Channel, work: Callable[[Attempt], Awaitable[None]], interval_s: float
    ) -> None:
        self.loop = SupervisedLoop(
            "trash requests", self._start_due, interval_s=interval_s, backoff_max_s=interval_s
        )
        self._channel = channel
        self._work = work
        # (source topic id, name of the restored topic or "" for an erasure) -> the attempt's task.
        self._running: dict[tuple[str, str], asyncio.Task[None]] = {}

    async def _start_due(self) -> None:
        """Starts an attempt for each due request, up to `_MAX_RUNNING` attempts at a time.

        It also collects the attempts that have ended since the last call. If one of them failed,
        its error is raised at the end, so that the loop reports it. A `ConcurrentUpdateError` is
        ignored, because it only means that the attempt has lost its request.
        """
        ended = [self._running.pop(key) for key, task in list(self._running.items()) if task.done()]
        failures = [error for task in ended if (error := task.exception())]
        for request in await open_requests(self._channel, most_due=2 * _MAX_RUNNING):
            key = request.topic_id, request.restore.name
            if request.is_due and key not in self._running and len(self._running) < _MAX_RUNNING:
                task = asyncio.create_task(Attempt(self._channel, request).run(self._work))
                task.add_done_callback(lambda _: self.loop.wake())
                self._running[key] = task
        for failure in failures:
            if not isinstance(failure, errors.ConcurrentUpdateError):
                raise failure

    async def close(self) -> None:
        """Leaves the running requests to other services."""
        for task in self._running.values():
            task.cancel()
        await asyncio.gather(*self._running.values(), return_exceptions=True)


async def open_requests(
    channel: Channel, topic: str = "", most_due: float = math.inf
) -> list[pb.TrashRequest]:
    """Returns the unfinished requests of a topic, or of all topics if `topic` is empty.

    The listing stops early, at the end of a page, once at least `most_due` of the requests are due.
    """
    found = list[pb.TrashRequest]()
    async with MetadataServiceClient(channel).list_trash_requests.open(topic=topic) as pages:
        async for page in pages:
            found += page.requests
            if sum(each.is_due for each in found) >= most_due:
                break
    return found
