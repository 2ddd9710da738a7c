"""gRPC client of the transaction log."""

from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing
from typing import Final

from aquifer.metadata.v1 import transaction_service_pb2 as pb
from aquifer.metadata.v1.transaction_service_pb2_grpc import TransactionServiceStub
from aquifer_core.cluster_metadata.topology import Coordination, GroupOffset
from aquifer_core.cluster_metadata.transactions import ProducerIdentity, Stored, Transaction
from aquifer_core.errors import InvalidRequestError
from aquifer_core.runtime.gathered import RequestBatcher

from aquifer_rpc.channel import Channel
from aquifer_rpc.client.calls import call_stream, call_unary, limited
from aquifer_rpc.convert.cluster import coordination_to_pb, group_offset_to_pb
from aquifer_rpc.convert.transaction import producer_to_pb, transaction_from_pb, transaction_to_pb
from aquifer_rpc.group_pages import PAGE_SIZE, read_pages
from aquifer_rpc.metadata_calls import MetadataCalls

_DEADLINE_S: Final = 5.0
_READ_TOGETHER: Final = 100
"""So many of the longest ids still fit into a request."""
_SCAN_DEADLINE_S: Final = 30.0
_PENDING_PAGE_SIZE: Final = 100_000


class GrpcTransactionLog:
    """Implements `TransactionLog` with TransactionService."""

    def __init__(self, channel: Channel, calls: MetadataCalls | None = None) -> None:
        """`calls` are the queues that it shares with the process's other clients of the service."""
        self._calls = calls or MetadataCalls(channel)
        self._stub = limited(TransactionServiceStub(channel), self._calls.singles)
        self._reads = RequestBatcher(
            self._get_all,
            most_at_once=2,
            most_together=_READ_TOGETHER,
            is_of_one=lambda error: isinstance(error, InvalidRequestError),
        )

    async def acquire(
        self, transactional_id: str, coordination: Coordination
    ) -> Transaction | None:
        request = pb.AcquireTransactionRequest(
            transactional_id=transactional_id, coordinator=coordination_to_pb(coordination)
        )
        return _found(
            await self._calls.write("acquire_transaction", request, self._stub.AcquireTransaction)
        )

    async def get(self, transactional_id: str) -> Transaction | None:
        return await self._reads.answer(transactional_id)

    async def _get_all(self, ids: Sequence[str]) -> list[Transaction | None]:
        states: list[Transaction | None] = []
        while left := ids[len(states) :]:
            request = pb.GetTransactionRequest(transactional_id=left[0], further_ids=left[1:])
            response = await call_unary(self._stub.GetTransaction, request, deadline_s=_DEADLINE_S)
            states += map(_found, (response, *response.further))
        return states

    async def put(self, transaction: Transaction) -> Stored:
        request = pb.PutTransactionRequest(transaction=transaction_to_pb(transaction))
        response = await self._calls.write("put_transaction", request, self._stub.PutTransaction)
        return Stored(response.version, response.is_exposed)

    async def scan(self, *, unfinished_only: bool) -> AsyncIterator[Sequence[Transaction]]:
        request = pb.ListTransactionsRequest(unfinished_only=unfinished_only)
        pages = call_stream(self._stub.ListTransactions, request, deadline_s=_SCAN_DEADLINE_S)
        async with aclosing(pages):
            async for page in pages:
                yield [transaction_from_pb(transaction) for transaction in page.transactions]

    async def expire(self, updated_before_ms: int) -> None:
        request = pb.ExpireTransactionsRequest(updated_before_ms=updated_before_ms)
        await call_unary(self._stub.ExpireTransactions, request, deadline_s=_SCAN_DEADLINE_S)

    async def stage_offsets(
        self,
        transactional_id: str,
        producer: ProducerIdentity,
        group_id: str,
        offsets: Sequence[GroupOffset],
        coordination: Coordination,
    ) -> bool:
        request = pb.StageOffsetsRequest(
            transactional_id=transactional_id,
            producer=producer_to_pb(producer),
            group_id=group_id,
            offsets=map(group_offset_to_pb, offsets),
            coordinator=coordination_to_pb(coordination),
        )
        deadline_s = _DEADLINE_S + len(offsets) / PAGE_SIZE
        response = await self._calls.write(
            "stage_offsets", request, self._stub.StageOffsets, deadline_s=deadline_s
        )
        return bool(response.staged)

    async def pending_offsets(self, group_id: str) -> set[tuple[str, int]]:
        pending = await read_pages(
            self._stub.ListPendingOffsets,
            lambda last: pb.ListPendingOffsetsRequest(
                group_id=group_id, page_size=_PENDING_PAGE_SIZE, after=last
            ),
            "partitions",
            _DEADLINE_S,
        )
        return {(partition.topic, partition.partition) for partition in pending}


def _found(
    response: pb.AcquireTransactionResponse | pb.GetTransactionResponse,
) -> Transaction | None:
    return transaction_from_pb(response.transaction) if response.HasField("transaction") else None
