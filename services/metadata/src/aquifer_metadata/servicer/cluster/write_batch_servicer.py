"""Serves `WriteBatchService` with the servicers of the single RPCs."""

import asyncio
from typing import Final

import structlog
from aquifer.metadata.v1 import write_batch_service_pb2 as pb
from aquifer.metadata.v1.write_batch_service_pb2_grpc import WriteBatchServiceServicer
from aquifer_core.bounds.services import BATCHED_WRITES
from aquifer_core.concurrency.intake import Intake
from aquifer_core.errors import AquiferError, ErrorReason, InvalidRequestError, UnavailableError
from aquifer_rpc.convert.cluster import coordination_from_pb, group_offset_from_pb
from aquifer_rpc.errors import to_status
from aquifer_rpc.request_context import REQUEST_ID

from aquifer_metadata.domain.ports import GroupStore
from aquifer_metadata.servicer.group_state_servicer import GroupStateServicer
from aquifer_metadata.servicer.transaction_servicer import TransactionServicer

logger = structlog.get_logger(__name__)

_MAX_RESULT_BYTES: Final = 4 << 10
_STORED: Final = pb.WriteResult()
_MUST_WAIT: Final = pb.WriteResult(must_wait=True)


class WriteBatchServicer(WriteBatchServiceServicer):
    """Runs the writes of a call concurrently, so that the stores can combine their statements.

    `intake` limits how much work starts in each iteration of the event loop.
    """

    def __init__(
        self,
        offsets: GroupStore,
        transactions: TransactionServicer,
        groups: GroupStateServicer,
        intake: Intake,
    ) -> None:
        self._offsets = offsets
        self._transactions = transactions
        self._groups = groups
        self._intake = intake

    async def WriteBatch(
        self, request: pb.WriteBatchRequest, context: object
    ) -> pb.WriteBatchResponse:
        """Runs a batch of writes, and returns a result or an error for each, in order.

        Only an outage fails the whole call.
        """
        BATCHED_WRITES.check(len(request.writes))
        writes: list[asyncio.Task[pb.WriteResult]] = []
        try:
            for write in request.writes:
                if not self._intake.has_time():
                    # The intake serves its waiters in turns, by key. Each batch has its own key.
                    await self._intake.wait(id(request))
                # The task starts eagerly, so that its work counts toward the intake's time slice.
                writing = self._write(write, context, may_wait=request.may_wait)
                writes.append(asyncio.create_task(writing, eager_start=True))
        except asyncio.CancelledError:
            for task in writes:
                task.cancel()
            await asyncio.gather(*writes, return_exceptions=True)
            raise
        outcomes = await asyncio.gather(*writes, return_exceptions=True)
        # An outage fails the call, so that the caller retries with another replica of this service,
        # as it would for a single RPC. CHANGE_NOT_IN_BUCKET is the exception: the write waited for
        # a cluster manifest, which no other replica would get sooner.
        for outcome in outcomes:
            if (
                isinstance(outcome, UnavailableError)
                and outcome.reason is not ErrorReason.CHANGE_NOT_IN_BUCKET
            ):
                raise outcome
        return pb.WriteBatchResponse(results=map(_result, outcomes))

    async def _write(self, write: pb.Write, context: object, *, may_wait: bool) -> pb.WriteResult:
        """Runs one write of a batch, and returns its result.

        Some writes must wait for a manifest in the bucket. Without `may_wait`, they get the result
        `_MUST_WAIT`, and the caller repeats them in a batch that may wait.
        """
        match write.WhichOneof("request"):
            case "commit_offsets":
                commit = write.commit_offsets
                offsets = list(map(group_offset_from_pb, commit.offsets))
                is_done = await self._offsets.commit(
                    commit.group_id, offsets, coordination_from_pb(commit), may_wait=may_wait
                )
            # Version 0 deletes the group, which needs its own RPC.
            case "put_group_state" if write.put_group_state.version:
                await self._groups.PutGroupState(write.put_group_state, context)
                is_done = True
            case "write_share_state":
                # A leader's first write of a share state (`is_first`) waits for a manifest, so it
                # runs only in a batch that may wait.
                is_done = may_wait or not write.write_share_state.is_first
                if is_done:
                    await self._groups.WriteShareState(write.write_share_state, context)
            case _:
                return await self._write_transaction(write, context)
        return _STORED if is_done else _MUST_WAIT

    async def _write_transaction(self, write: pb.Write, context: object) -> pb.WriteResult:
        """Runs a write of the transaction service, and refuses any other kind of write.

        An acquired transaction that is too large for a batch's response is left out, and the result
        says `is_too_large`.
        """
        transactions = self._transactions
        match write.WhichOneof("request"):
            case "put_transaction":
                stored = await transactions.PutTransaction(write.put_transaction, context)
                return pb.WriteResult(put_transaction=stored)
            case "stage_offsets":
                staged = await transactions.StageOffsets(write.stage_offsets, context)
                return pb.WriteResult(stage_offsets=staged)
            case "acquire_transaction":
                state = await transactions.AcquireTransaction(write.acquire_transaction, context)
                if state.ByteSize() > _MAX_RESULT_BYTES:
                    return pb.WriteResult(is_too_large=True)
                return pb.WriteResult(acquire_transaction=state)
        raise InvalidRequestError("a batch cannot have this write; send it with its own RPC")


def _result(outcome: pb.WriteResult | BaseException) -> pb.WriteResult:
    if not isinstance(outcome, BaseException):
        return outcome
    if not isinstance(outcome, AquiferError):
        logger.error("batched_write_failed", exc_info=outcome)
    return pb.WriteResult(error=to_status(outcome, REQUEST_ID.get()).SerializeToString())
