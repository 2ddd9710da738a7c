"""gRPC client of the transaction log."""

from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing
from typing import Final

from aquifer.metadata.v1 import transaction_service_pb2 as pb
from aquifer.metadata.v1.transaction_service_pb2_grpc import TransactionServiceStub
from aquifer_core.cluster_metadata.topology import Coordination, GroupOffset
from aquifer_core.cluster_metadata.transactions import ProducerIdentity, Stored, Transaction

from aquifer_rpc.channel import Channel
from aquifer_rpc.client.calls import call_stream, call_unary, limited
from aquifer_rpc.convert.cluster import coordination_to_pb, group_offset_to_pb
from aquifer_rpc.convert.transaction import producer_to_pb, transaction_from_pb, transaction_to_pb
from aquifer_rpc.group_pages import PAGE_SIZE, read_pages
from aquifer_rpc.metadata_calls import MetadataCalls

_DEADLINE_S: Final = 5.0
_SCAN_DEADLINE_S: Final = 30.0
_PENDING_PAGE_SIZE: Final = 100_000


class GrpcTransactionLog:
    """Implements `TransactionLog` with TransactionService."""

    def __init__(self, channel: Channel, calls: MetadataCalls | None = None) -> None:
        """`calls` are the queues that it shares with the process's other clients of the service."""
        self._calls = calls or MetadataCalls(channel)
        self._stub = limited(TransactionServiceStub(channel), self._calls.singles)

    async def acquire(
        self, transactional_id: str, coordination: Coordination
    ) -> Transaction | None:
        request = pb.AcquireTransactionRequest(
            transactional_id=transactional_id, coordinator=coordination_to_pb(coordination)
        )
        response = await call_unary(self._stub.AcquireTransaction, request, deadline_s=_DEADLINE_S)
        return _found(response)

    async def get(self, transactional_id: str) -> Transaction | None:
        request = pb.GetTransactionRequest(transactional_id=transactional_id)
        response = await call_unary(self._stub.GetTransaction, request, deadline_s=_DEADLINE_S)
        return _found(response)

    async def put(self, transaction: Transaction) -> Stored:
        request = pb.PutTransactionRequest(transaction=transaction_to_pb(transaction))
        if transaction.version:
            response = await self._calls.write(
                "put_transaction", request, self._stub.PutTransaction
            )
        else:  # A new id takes a database transaction of its own.
            response = await call_unary(self._stub.PutTransaction, request, deadline_s=_DEADLINE_S)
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
