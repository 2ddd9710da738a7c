"""Refusals of Produce that name the broker to turn to (KIP-951)."""

from collections.abc import Iterable

from aquifer_core.cluster_metadata.topology import PartitionInfo, TopicInfo
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.topic_kind import kind_of
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.messages.produce import refused
from aquifer_broker.protocol.messages.responses import PartitionProduceResponse, ProduceNodeEndpoint


def sent_away(
    services: BrokerServices, call: Call, topic: TopicInfo, info: PartitionInfo
) -> PartitionProduceResponse:
    """Refuses a batch, and names a broker if the topic's kind does.

    Some clients refresh metadata only every few seconds.
    """
    response = refused(info.partition, ErrorCode.not_leader_or_follower)
    view = services.view
    broker = view.brokers.get(kind_of(topic.configs).producer_broker(view, call, topic, info))
    if broker is not None and broker.alive and broker.endpoint(call.client.listener):
        response["current_leader"] = {
            "leader_id": broker.broker_id,
            "leader_epoch": info.leader_epoch,
        }
    return response


def named_endpoints(
    services: BrokerServices, listener: str, results: Iterable[PartitionProduceResponse]
) -> list[ProduceNodeEndpoint]:
    """The addresses of the leaders that refusals name."""
    ids = {
        result["current_leader"]["leader_id"] for result in results if "current_leader" in result
    }
    return [
        {"node_id": broker_id, "host": found.host, "port": found.port, "rack": broker.rack or None}
        for broker_id in sorted(ids)
        if (broker := services.view.brokers.get(broker_id)) and (found := broker.endpoint(listener))
    ]
