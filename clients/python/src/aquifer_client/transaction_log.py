"""gRPC client of the transaction log."""

from collections.abc import AsyncIterator, Sequence
from operator import attrgetter
from typing import Final

from aquifer.metadata.v1 import transaction_service_pb2 as pb
from aquifer.metadata.v1.cluster_metadata_service_pb2 import TopicPartition
from aquifer_core.cluster_metadata.topology import Coordination, GroupOffset
from aquifer_core.cluster_metadata.transactions import ProducerIdentity, Stored, Transaction
from aquifer_core.errors import InvalidRequestError
from aquifer_core.runtime.gathered import RequestBatcher
from aquifer_rpc.channel import Channel
from aquifer_rpc.convert.cluster import coordination_to_pb, group_offset_to_pb
from aquifer_rpc.convert.transaction import producer_to_pb, transaction_from_pb, transaction_to_pb
from aquifer_rpc.group_pages import PAGE_SIZE

from aquifer_client.metadata_calls import MetadataCalls
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_client.services.paging import read_pages

_DEADLINE_S: Final = 5.0
_READ_TOGETHER: Final = 100
"""This many transactional ids fit into one request, even at their maximum length."""
_SCAN_DEADLINE_S: Final = 30.0
_PENDING_PAGE_SIZE: Final = 100_000


class GrpcTransactionLog:
    """Implements `TransactionLog` with TransactionService."""

    def __init__(self, channel: Channel, calls: MetadataCalls | None = None) -> None:
        """`calls` has the call queues to share with the process's other clients of the metadata service."""
        self._calls = calls or MetadataCalls(channel)
        self._metadata = MetadataServiceClient(
            channel, deadline_s=_DEADLINE_S, limit=self._calls.singles
        )
        # Concurrent `get` calls share requests, of which at most two are in progress. One bad id
        # can make a request invalid, so the batcher splits such a request to isolate that id.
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
            await self._calls.write(
                "acquire_transaction", request, self._metadata.acquire_transaction
            )
        )

    async def get(self, transactional_id: str) -> Transaction | None:
        return await self._reads.answer(transactional_id)

    async def _get_all(self, ids: Sequence[str]) -> list[Transaction | None]:
        """Returns the transaction of each transactional id, in order, or None for an unknown id.

        A response may answer only the first few ids. The remaining ids then go in another request.
        """
        states: list[Transaction | None] = []
        while remaining := ids[len(states) :]:
            response = await self._metadata.get_transaction(
                transactional_id=remaining[0], further_ids=remaining[1:]
            )
            states += map(_found, (response, *response.further))
        return states

    async def put(self, transaction: Transaction) -> Stored:
        request = pb.PutTransactionRequest(transaction=transaction_to_pb(transaction))
        response = await self._calls.write(
            "put_transaction", request, self._metadata.put_transaction
        )
        return Stored(response.version, response.is_exposed)

    async def scan(self, *, unfinished_only: bool) -> AsyncIterator[Sequence[Transaction]]:
        listing = self._metadata.list_transactions.within(_SCAN_DEADLINE_S)
        async with listing.open(unfinished_only=unfinished_only) as pages:
            async for page in pages:
                yield [transaction_from_pb(transaction) for transaction in page.transactions]

    async def expire(self, updated_before_ms: int) -> None:
        await self._metadata.expire_transactions.within(_SCAN_DEADLINE_S)(
            updated_before_ms=updated_before_ms
        )

    async def stage_offsets(
        self,
        transactional_id: str,
        producer: ProducerIdentity,
        group_id: str,
        offsets: Sequence[GroupOffset],
        coordination: Coordination,
    ) -> bool:
        """Stores pending offsets, and returns False if the producer has no ongoing transaction with offsets.

        The deadline grows by a second for each `PAGE_SIZE` offsets.
        """
        request = pb.StageOffsetsRequest(
            transactional_id=transactional_id,
            producer=producer_to_pb(producer),
            group_id=group_id,
            offsets=map(group_offset_to_pb, offsets),
            coordinator=coordination_to_pb(coordination),
        )
        deadline_s = _DEADLINE_S + len(offsets) / PAGE_SIZE
        response = await self._calls.write(
            "stage_offsets", request, self._metadata.stage_offsets, deadline_s=deadline_s
        )
        return bool(response.staged)

    async def pending_offsets(self, group_id: str) -> set[tuple[str, int]]:
        pending: list[TopicPartition] = await read_pages(
            lambda last: self._metadata.list_pending_offsets(
                group_id=group_id, page_size=_PENDING_PAGE_SIZE, after=last
            ),
            attrgetter("partitions"),
        )
        return {(partition.topic, partition.partition) for partition in pending}


def _found(
    response: pb.AcquireTransactionResponse | pb.GetTransactionResponse,
) -> Transaction | None:
    return transaction_from_pb(response.transaction) if response.HasField("transaction") else None
