"""Tells a producer that Metadata now names another broker for its coordinated partition."""

import time
from collections.abc import Iterable
from typing import Final

from aquifer_core.cluster_metadata.topology import NO_LEADER, PartitionInfo, TopicInfo
from aquifer_core.cluster_metadata.zones import zone_broker
from kio.schema.errors import ErrorCode

from aquifer_broker.diskless.zones import brokers_by_zone, named_rack, zone_of
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.protocol.client import Route
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.messages.produce import NodeEndpoint, PartitionResponse, refused

# Covers the requests in flight, which keep their order. A client that refreshes only on a timer is then served again.
_REFUSAL_S: Final = 1.0


def has_moved(services: BrokerServices, call: Call, topic: TopicInfo, info: PartitionInfo) -> bool:
    """Whether to refuse a batch, as a former leader would.

    This broker could take it, but then the producer would not notice a new broker for minutes.
    """
    routes, key = call.client.routes, (topic.topic_id.raw, info.partition)
    route = routes.get(key)
    if route is None or route.leader_epoch != info.leader_epoch:
        is_here = _leader_for(services, call, topic, info) in (services.config.node_id, NO_LEADER)
        has_left = route is not None and route.is_here and not is_here
        until_s = time.monotonic() + _REFUSAL_S if has_left else 0.0
        route = routes[key] = Route(info.leader_epoch, is_here, until_s)
    return route.refused_until_s > 0 and time.monotonic() < route.refused_until_s


def sent_away(
    services: BrokerServices, call: Call, topic: TopicInfo, info: PartitionInfo
) -> PartitionResponse:
    """A refusal that names the leader (KIP-951). Some clients refresh their metadata only every few seconds."""
    response = refused(info.partition, ErrorCode.not_leader_or_follower)
    broker = services.view.brokers.get(_leader_for(services, call, topic, info))
    if broker is not None and broker.alive and broker.endpoint(call.client.listener):
        response["current_leader"] = {
            "leader_id": broker.broker_id,
            "leader_epoch": info.leader_epoch,
        }
    return response


def named_endpoints(
    services: BrokerServices, listener: str, results: Iterable[PartitionResponse]
) -> list[NodeEndpoint]:
    """The addresses of the leaders that refusals name."""
    ids = {
        result["current_leader"]["leader_id"] for result in results if "current_leader" in result
    }
    return [
        {"node_id": broker_id, "host": found.host, "port": found.port, "rack": broker.rack or None}
        for broker_id in sorted(ids)
        if (broker := services.view.brokers.get(broker_id)) and (found := broker.endpoint(listener))
    ]


def _leader_for(services: BrokerServices, call: Call, topic: TopicInfo, info: PartitionInfo) -> int:
    view = services.view
    if (marked := zone_of(call.request.client_id)) is None:
        return info.leader
    zone = named_rack(marked, (broker.rack for broker in view.brokers.values()))
    zones = brokers_by_zone(view, call.client.listener, coordinated=True)
    return zone_broker(topic.name, info, zones.get(zone or "", ()))
