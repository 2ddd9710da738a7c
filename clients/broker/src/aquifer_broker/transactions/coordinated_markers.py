"""Markers of coordinated partitions, which any broker sends straight to the batch coordinator."""

from collections.abc import Awaitable, Callable, Sequence

from aquifer_core.config.topic import is_coordinated
from aquifer_core.errors import AquiferError
from aquifer_core.journal.commits import EndRequest, Result
from aquifer_core.journal.logs import LogKey, log_key
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.transactions.marker_messages import MarkerRequest, MarkerResult, PartitionName

EndTransaction = Callable[[Sequence[LogKey], EndRequest], Awaitable[list[Result]]]


class CoordinatedMarkers:
    """Sends the markers of one transaction in one request."""

    def __init__(self, view: ClusterView, end_transaction: EndTransaction) -> None:
        self._view = view
        self._end_transaction = end_transaction

    async def end(self, request: MarkerRequest) -> dict[PartitionName, MarkerResult]:
        """The results of the request's coordinated partitions."""
        keys = {
            (name, number): log_key(topic.topic_id, number)
            for name, number in request.partitions
            if (topic := self._view.topic(name))
            and topic.partition(number)
            and is_coordinated(topic.configs)
        }
        if not keys:
            return {}
        end = EndRequest(
            *request.producer, request.coordinator_epoch, request.batch_epoch, request.commit
        )
        try:
            results = await self._end_transaction(list(keys.values()), end)
        except AquiferError:
            return dict.fromkeys(keys, MarkerResult(ErrorCode.leader_not_available))
        return {
            name: MarkerResult(ErrorCode(each.error_code))
            for name, each in zip(keys, results, strict=True)
        }
