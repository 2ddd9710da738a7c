"""Markers of coordinated partitions, which any broker sends straight to the batch coordinator."""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

import structlog
from aquifer_core.bounds.services import COORDINATOR_REQUEST
from aquifer_core.config.topic import is_coordinated
from aquifer_core.errors import AquiferError
from aquifer_core.journal.commits import EndRequest, Result
from aquifer_core.journal.logs import LogKey, log_key
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.transactions.marker_messages import MarkerRequest, MarkerResult, PartitionName

logger = structlog.get_logger(__name__)

EndTransaction = Callable[[Sequence[LogKey], EndRequest], Awaitable[list[Result]]]


class CoordinatedMarkers:
    """Sends the markers of one transaction in as few requests as possible."""

    def __init__(self, view: ClusterView, end_transaction: EndTransaction) -> None:
        self._view = view
        self._end_transaction = end_transaction

    def logs(self, partitions: Iterable[PartitionName]) -> dict[PartitionName, LogKey]:
        """The coordinated ones among the partitions."""
        return {
            (name, number): log_key(topic.topic_id, number)
            for name, number in partitions
            if (topic := self._view.topic(name))
            and topic.partition(number)
            and is_coordinated(topic.configs)
        }

    async def end(
        self, request: MarkerRequest, logs: Mapping[PartitionName, LogKey]
    ) -> dict[PartitionName, MarkerResult]:
        """Makes one attempt. NETWORK_EXCEPTION means that the marker may have been ordered, or may be later."""
        end = EndRequest(
            *request.producer, request.coordinator_epoch, request.batch_epoch, request.commit
        )
        results = dict.fromkeys(logs, MarkerResult(ErrorCode.network_exception))
        names, most = list(logs), COORDINATOR_REQUEST.most
        try:
            for start in range(0, len(names), most):
                part = names[start : start + most]
                ordered = await self._end_transaction([logs[name] for name in part], end)
                for name, each in zip(part, ordered, strict=True):
                    results[name] = MarkerResult(ErrorCode(each.error_code))
        except AquiferError as error:
            logger.warning("markers_not_ordered", producer_id=end.producer_id, error=str(error))
        return results
