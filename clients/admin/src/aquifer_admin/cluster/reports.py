"""What the metadata service knows of Apache Kafka clusters. An older service knows nothing."""

from collections.abc import Awaitable
from typing import TypeVar

from aquifer.metadata.v1.kafka_cluster_service_pb2 import KafkaTopic
from aquifer_core.errors import AquiferError
from aquifer_rpc.kafka_reports import ReportedBroker

from aquifer_admin.services.metadata import Metadata
from aquifer_admin.services.peer import is_unsupported

T = TypeVar("T")

_COUNTING_S = 600.0


async def read_reports(peer: Metadata) -> list[ReportedBroker]:
    """The last report of every broker."""
    return await _if_supported(peer.list_kafka_brokers())


async def read_kafka_topics(
    peer: Metadata, name: str = "", *, with_counts: bool = False
) -> list[KafkaTopic]:
    """The topics with a name (empty: any) that have segments and are not the broker nodes'."""
    call = peer.list_kafka_topics.within(_COUNTING_S if with_counts else None)
    pages = await _if_supported(call(topic=name, with_counts=with_counts))
    return [topic for page in pages for topic in page.topics]


async def _if_supported(listing: Awaitable[list[T]]) -> list[T]:
    try:
        return await listing
    except AquiferError as error:
        if is_unsupported(error):
            return []
        raise
