"""The APIs for Kafka's KRaft controllers: their quorum, and feature levels."""

from typing import Final

from aquifer_core.text.escaping import shortened
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.services import ApiHandler
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.entities import no_error
from aquifer_broker.protocol.messages.requests import (
    AddRaftVoterRequest,
    DescribeQuorumRequest,
    FeatureUpdateKey,
    RemoveRaftVoterRequest,
    UpdateFeaturesRequest,
)
from aquifer_broker.protocol.messages.responses import (
    AddRaftVoterResponse,
    DescribeQuorumListener,
    DescribeQuorumNode,
    DescribeQuorumReplicaState,
    DescribeQuorumResponse,
    DescribeQuorumResponsePartitionData,
    DescribeQuorumResponseTopicData,
    UpdateFeaturesResponse,
)
from aquifer_broker.protocol.versions import DISABLED_FEATURES, FEATURES

_METADATA_LOG: Final = ("__cluster_metadata", [0])
_LEADER_EPOCH: Final = 1
"""The quorum's leader epoch never changes, because there are no elections."""
_UNKNOWN_TIME: Final = -1
_UPGRADE_TYPES: Final = (1, 2, 3)
_LEVELS: Final = {**dict.fromkeys(DISABLED_FEATURES, 0), **FEATURES}


class DescribeQuorumHandler(ApiHandler):
    """Serves DescribeQuorum v0 to v2.

    Every live broker accepts changes and commits them to one database, so all are voters and none
    lags. The leader is this broker, which Metadata names as the controller.
    """

    async def __call__(self, call: Call[DescribeQuorumRequest]) -> DescribeQuorumResponse:
        """Describes the quorum of partition 0 of `__cluster_metadata`.

        A request for anything else gets UNKNOWN_TOPIC_OR_PARTITION for every partition. The
        reported offsets are the newest version of the cluster's metadata that this broker has seen.
        """
        asked = [
            (topic.topic_name, [partition.partition_index for partition in topic.partitions])
            for topic in call.body.topics
        ]
        if asked != [_METADATA_LOG]:
            topics: list[DescribeQuorumResponseTopicData] = [
                {"topic_name": name, "partitions": await call.pace.map(_unknown, indexes)}
                for name, indexes in asked
            ]
            return {**no_error(), "topics": topics, "nodes": ()}
        view, leader_id = self._services.view, self._services.config.node_id
        others = [broker.broker_id for broker in view.live_brokers(but=leader_id)]
        voters = [
            self._voter(leader_id, self._services.clock.now_ms()),
            *(self._voter(broker_id, _UNKNOWN_TIME) for broker_id in others),
        ]
        partition: DescribeQuorumResponsePartitionData = {
            **no_error(),
            "partition_index": 0,
            "leader_id": leader_id,
            "leader_epoch": _LEADER_EPOCH,
            "high_watermark": view.version,
            "current_voters": voters,
            "observers": (),
        }
        return {
            **no_error(),
            "topics": [{"topic_name": _METADATA_LOG[0], "partitions": [partition]}],
            "nodes": [
                self._node(broker_id, call.client.listener) for broker_id in (leader_id, *others)
            ],
        }

    def _voter(self, broker_id: int, time_ms: int) -> DescribeQuorumReplicaState:
        return {
            "replica_id": broker_id,
            "replica_directory_id": None,
            "log_end_offset": self._services.view.version,
            "last_fetch_timestamp": time_ms,
            "last_caught_up_timestamp": time_ms,
        }

    def _node(self, broker_id: int, listener: str) -> DescribeQuorumNode:
        """Describes a voter's addresses. As in Metadata, a client learns only the addresses of its own listener."""
        broker = self._services.view.brokers.get(broker_id)
        endpoints = broker.endpoints if broker else ()
        listeners: list[DescribeQuorumListener] = [
            {"name": listener.upper(), "host": endpoint.host, "port": endpoint.port}
            for endpoint in endpoints
            if endpoint.listener == listener
        ]
        return {"node_id": broker_id, "listeners": listeners}


async def update_features(call: Call[UpdateFeaturesRequest]) -> UpdateFeaturesResponse:
    """Serves UpdateFeatures v0 to v2. Levels are fixed, so only a request for the current ones succeeds."""
    updates = call.body.feature_updates
    if problem := next(filter(None, await call.pace.map(_problem, updates)), None):
        return {
            "error_code": ErrorCode.invalid_update_version,
            "error_message": problem,
            "results": (),
        }
    names = dict.fromkeys(update.feature for update in updates)
    return {**no_error(), "results": [{**no_error(), "feature": name} for name in names]}


async def refuse_voter_change(
    call: Call[AddRaftVoterRequest | RemoveRaftVoterRequest],
) -> AddRaftVoterResponse:
    """Answers AddRaftVoter and RemoveRaftVoter as Kafka does at `kraft.version` 0."""
    del call
    return {
        "error_code": ErrorCode.unsupported_version,
        "error_message": "the voters are the live brokers; start or stop a broker to change them",
    }


def _unknown(partition_index: int) -> DescribeQuorumResponsePartitionData:
    return {
        "partition_index": partition_index,
        "error_code": ErrorCode.unknown_topic_or_partition,
        "error_message": None,
        "leader_id": 0,
        "leader_epoch": 0,
        "high_watermark": 0,
        "current_voters": (),
        "observers": (),
    }


def _problem(update: FeatureUpdateKey) -> str | None:
    """Returns why a feature update is refused, or None if it asks for the current level."""
    level = _LEVELS.get(update.feature)
    if level is None:
        return f"feature {shortened(update.feature)} does not exist"
    if update.max_version_level != level:
        return f"{update.feature} is fixed at level {level} in this release of Aquifer"
    if update.upgrade_type not in _UPGRADE_TYPES:
        return f"upgrade type {update.upgrade_type} does not exist"
    return None
