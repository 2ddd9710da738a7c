"""The uploader's side of a commit through the batch coordinator."""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

from aquifer_client.journal.coordinator import CoordinatorClient
from aquifer_core.bounds.services import COORDINATOR_REQUEST
from aquifer_core.errors import AquiferError
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.commits import Code, Commit, Result
from aquifer_core.journal.logs import log_key
from aquifer_core.journal.placeholder import Coordinates, coordinates_of
from kio.schema.errors import ErrorCode

from aquifer_broker.diskless import telemetry
from aquifer_broker.diskless.messages import CommitResult, ProduceOptions
from aquifer_broker.diskless.tasks import BackgroundTasks

_GAP_WAIT_S: Final = 1.0
_GAP_RETRY_S: Final = 0.05
_BACKOFF_S: Final = 0.1
# Later responses on the producer's connection wait behind this batch, so it fails early.
_MAX_FAILURES: Final = 4
_ABORTABLE_FROM_VERSION: Final = 11
_MESSAGES: Final[dict[int, str]] = {
    Code.UNKNOWN_TOPIC_OR_PARTITION: "the batch coordinator has no log of this partition",
    Code.REQUEST_TIMED_OUT: "the WAL file is too old to commit; the batch may or may not be in the log",
    Code.KAFKA_STORAGE_ERROR: "an earlier batch of this producer was not committed; retry",
    Code.TRANSACTION_ABORTABLE: "the partition was not added to the transaction",
}


@dataclass(slots=True)
class _Pending:
    commit: Commit
    producer_id: int
    options: ProduceOptions
    on_result: Callable[[CommitResult], None]
    last_try_s: float | None = None
    failures: int = 0


class CoordinatorCommitter:
    """Implements `Committer`. One request is in flight; the batches that arrive meanwhile share the next."""

    def __init__(self, client: CoordinatorClient, tasks: BackgroundTasks) -> None:
        self._client = client
        self._tasks = tasks
        self._loop = asyncio.get_running_loop()
        self._pending: dict[Coordinates, _Pending] = {}
        self._arrived = asyncio.Event()
        self._is_sending = False

    def commit(
        self,
        partition: TopicIdPartition,
        placeholder: RecordBatch,
        predecessor: Coordinates | None,
        options: ProduceOptions,
        on_result: Callable[[CommitResult], None],
    ) -> None:
        commit = Commit(
            log_key(partition.topic_id, partition.partition),
            bytes(placeholder.data),
            predecessor is not None,
            predecessor.encode() if predecessor else b"",
            partition.topic in options.log_append_time_topics,
        )
        pending = _Pending(commit, placeholder.producer_id, options, on_result)
        self._pending[coordinates_of(placeholder)] = pending
        self._arrived.set()
        if not self._is_sending:
            self._is_sending = True
            self._tasks.start(self._send_all())

    def abandon(self, stored: Coordinates) -> None:
        self._pending.pop(stored, None)

    async def _send_all(self) -> None:
        try:
            while self._pending:
                self._arrived.clear()
                await self._send(list(islice(self._pending.items(), COORDINATOR_REQUEST.most)))
                if self._pending and not self._arrived.is_set():
                    await asyncio.sleep(_GAP_RETRY_S)
        finally:
            self._is_sending = False

    async def _send(self, sent: Sequence[tuple[Coordinates, _Pending]]) -> None:
        now_s = self._loop.time()
        commits = [
            each.commit._replace(is_last_try=True)
            if each.last_try_s is not None and each.last_try_s <= now_s
            else each.commit
            for _, each in sent
        ]
        ids = {
            each.producer_id: each.options.transactional_id
            for _, each in sent
            if each.options.transactional_id is not None
        }
        telemetry.COMMIT_REQUESTS.add(1)
        try:
            results = await self._client.commit(commits, ids)
        except AquiferError as error:
            for stored, pending in sent:
                pending.failures += 1
                if pending.failures >= _MAX_FAILURES:
                    self._complete(stored, CommitResult(ErrorCode.request_timed_out, str(error)))
            await asyncio.sleep(_BACKOFF_S * sent[0][1].failures)
            return
        for (stored, pending), result in zip(sent, results, strict=True):
            if result.error_code != Code.EARLY:
                self._complete(stored, _response(result, pending.options.version))
            elif pending.last_try_s is None:
                pending.last_try_s = now_s + _GAP_WAIT_S

    def _complete(self, stored: Coordinates, result: CommitResult) -> None:
        if (pending := self._pending.pop(stored, None)) is not None:
            pending.on_result(result)


def _response(result: Result, version: int) -> CommitResult:
    code = ErrorCode(result.error_code)
    if code is ErrorCode.transaction_abortable and version < _ABORTABLE_FROM_VERSION:
        code = ErrorCode.invalid_txn_state
    return CommitResult(code, _MESSAGES.get(result.error_code), *result[1:])
