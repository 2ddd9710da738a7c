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
    """Returns a NOT_LEADER_OR_FOLLOWER response, naming the broker to use if there is one.

    The kind of topic decides whether a broker is named, and which. That spares the client a wait,
    since some clients refresh metadata only every few seconds.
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
    """Returns the addresses on `listener` of the brokers that `results` name as current leaders."""
    ids = {
        result["current_leader"]["leader_id"] for result in results if "current_leader" in result
    }
    return [
        {
            "node_id": broker_id,
            "host": endpoint.host,
            "port": endpoint.port,
            "rack": broker.rack or None,
        }
        for broker_id in sorted(ids)
        if (broker := services.view.brokers.get(broker_id))
        and (endpoint := broker.endpoint(listener))
    ]
