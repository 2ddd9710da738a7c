"""Metadata, ApiVersions, DescribeCluster and DescribeTopicPartitions.

The *view* is this broker's copy of the cluster's metadata, and can change whenever a handler
awaits. `shown` collects the leader ids of the topics in a Metadata response, so that the response's
list of brokers can include them.
"""

import re
from collections.abc import Callable, Sequence
from typing import Final

from aquifer_core.bounds.requests import AUTO_CREATED_TOPICS
from aquifer_core.cluster_metadata.internal_topics import INTERNAL_TOPICS, KRAFT_LOG
from aquifer_core.cluster_metadata.topology import NO_LEADER, BrokerInfo, PartitionInfo, TopicInfo
from aquifer_core.cluster_metadata.zones import serving
from aquifer_core.ids import KafkaUuid
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.topic_kind import kind_of
from aquifer_broker.handlers.admin.topic_creation import TopicCreation, check_topic_name
from aquifer_broker.handlers.metadata_cache import MetadataCache, partition_entry
from aquifer_broker.handlers.services import ApiHandler, BrokerServices
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.messages.requests import (
    ApiVersionsRequest,
    DescribeClusterRequest,
    DescribeTopicPartitionsRequest,
    MetadataRequest,
    MetadataRequestTopic,
)
from aquifer_broker.protocol.messages.responses import (
    ApiVersionsResponse,
    DescribeClusterBroker,
    DescribeClusterResponse,
    DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponsePartition,
    DescribeTopicPartitionsResponseTopic,
    MetadataResponse,
    MetadataResponseBroker,
    MetadataResponseTopic,
)
from aquifer_broker.protocol.versions import (
    ADVERTISED_MIN_VERSIONS,
    FEATURES,
    FEATURES_EPOCH,
    SUPPORTED,
)

_SOFTWARE: Final = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9\-.]*[a-zA-Z0-9])?")
_BROKERS_ENDPOINT: Final = 1

_Shown = list[Sequence[int]]
"""Collects the leaders of each topic in a response."""


class ApiVersionsHandler:
    """Handles ApiVersions v0 to v4."""

    async def __call__(self, call: Call[ApiVersionsRequest]) -> ApiVersionsResponse:
        """Lists the supported API versions and features.

        It also sets two flags on the connection, by which later requests recognise clients that
        need special treatment.
        """
        call.client.asked_versions = True
        error = ErrorCode.none
        if call.version >= 3:
            software_name = call.body.client_software_name
            software_version = call.body.client_software_version
            if not (_SOFTWARE.fullmatch(software_name) and _SOFTWARE.fullmatch(software_version)):
                error = ErrorCode.invalid_request
            # The broker paces diskless producers with throttle times. kafka-python is exempt,
            # because it logs a warning for each one.
            if software_name.startswith("kafka-python"):
                call.client.may_pause = False
        return {
            "error_code": error,
            "api_keys": [
                {
                    "api_key": api_key,
                    "min_version": ADVERTISED_MIN_VERSIONS.get(api_key, versions.lowest),
                    "max_version": versions.highest,
                }
                for api_key, versions in SUPPORTED.items()
            ],
            "supported_features": [
                {"name": name, "min_version": level, "max_version": level}
                for name, level in FEATURES.items()
            ],
            "finalized_features_epoch": FEATURES_EPOCH,
            "finalized_features": [
                {"name": name, "min_version_level": level, "max_version_level": level}
                for name, level in FEATURES.items()
            ],
        }


class MetadataHandler:
    """Handles Metadata v0 to v13."""

    def __init__(self, services: BrokerServices, creation: TopicCreation) -> None:
        self._services = services
        self._creation = creation
        self._cache = MetadataCache(services.view)
        # A version of the view, and the result of `_idle_held_back` for that version.
        self._unlisted: tuple[int, set[int]] = (-1, set())

    async def __call__(self, call: Call[MetadataRequest]) -> MetadataResponse:
        """Describes brokers and topics; unknown topics are created when both sides allow it."""
        view = self._services.view
        while True:
            brokers_before = view.brokers
            shown: _Shown = []
            topics = await self._topics(call, shown)
            brokers = self._brokers(call.client.listener, shown)
            # The brokers may have changed while the topics were described. If a partition then
            # names a leader that `brokers` lacks, start again: KafkaJS would wait five minutes for
            # that leader.
            if view.brokers is brokers_before or _lists_leaders(brokers, shown):
                break
        return {
            "brokers": brokers,
            "cluster_id": view.cluster_id,
            "controller_id": _controller(self._services, [broker["node_id"] for broker in brokers]),
            "topics": topics,
            "error_code": ErrorCode.none,
        }

    def _brokers(self, listener: str, shown: _Shown) -> list[MetadataResponseBroker]:
        """Returns the brokers to list: the live ones on `listener`, or else this broker alone.

        A broker is left out if it has withdrawn because clients may be unable to use it, and leads
        nothing. A broker that this response shows as a leader is not left out.
        """
        view = self._services.view
        if unlisted := self._idle_held_back():
            unlisted = unlisted.difference(*shown)
        entries = [
            _broker_entry(broker, listener)
            for broker in view.live_brokers()
            if broker.broker_id not in unlisted
        ]
        own = view.brokers.get(self._services.config.node_id)
        # The list must not be empty even if every lease has expired. librdkafka forgets the brokers
        # that a response omits, and does not reconnect if none is left.
        if not any(entries) and own is not None:
            entries = [_broker_entry(own, listener)]
        return [entry for entry in entries if entry is not None]

    def _idle_held_back(self) -> set[int]:
        """Returns the ids of the other brokers that are held back and lead nothing.

        A broker is *held back* if it has withdrawn because clients may be unable to use it, for
        example because it lacks their credentials. Metadata should not list such a broker: clients
        send some requests to any listed broker, and give up if their login fails there. The result
        is cached for each version of the view.
        """
        view = self._services.view
        cached_version, cached_ids = self._unlisted
        if cached_version == view.version:
            return cached_ids
        others = view.live_brokers(but=self._services.config.node_id)
        # If every broker has withdrawn, all of them count as working.
        working = serving(view.brokers.values(), coordinated=False)
        held_back = [broker for broker in others if broker.is_held_back and broker not in working]
        ids = {broker.broker_id for broker in held_back}
        # Remove the leaders. This scan of all partitions is made only for brokers with disks.
        if not all(broker.is_stateless for broker in held_back):
            for topic in view.topics.values():
                ids.difference_update(info.leader for info in topic.partitions)
        self._unlisted = view.version, ids
        return ids

    async def _topics(
        self, call: Call[MetadataRequest], shown: _Shown
    ) -> list[MetadataResponseTopic]:
        """Returns the entries of the requested topics, or of all topics if the request names none.

        Unknown topics are first created, if that is allowed. A read replica instead waits for them,
        since its source cluster may have just created them.
        """
        requested, allows = call.body.topics, call.allows_topic or (lambda _: True)
        if requested is None or (call.version == 0 and not requested):
            return await self._describe_all(call, allows, shown)
        errors: dict[str, ErrorCode] = {}
        wait_for_topics = self._services.wait_for_topics
        if wait_for_topics is not None:  # This is a read replica.
            missing = await self._missing(call)
            await wait_for_topics(list(filter(allows, missing[: AUTO_CREATED_TOPICS.most])))
        elif self._services.config.auto_create_topics and call.body.allow_auto_topic_creation:
            errors = await self._create_missing(call, allows)
        described: set[KafkaUuid] = set()
        entries = []
        for named in requested:
            if (topic := self._services.find_topic(named.topic_key)) is None:
                entries.append(self._unknown(named, errors))
            elif topic.topic_id not in described:  # it may be named once by name and once by id
                described.add(topic.topic_id)
                entries.append(await self._describe(topic, call, shown))
            await call.pace.pause()
        return entries

    async def _describe_all(
        self, call: Call, allows: Callable[[str], bool], shown: _Shown
    ) -> list[MetadataResponseTopic]:
        """Returns the entries of all topics that `allows` accepts, and adds their leaders to `shown`."""
        entries = []
        for topic in tuple(self._services.view.topics.values()):
            if allows(topic.name):
                entries.append(await self._describe(topic, call, shown))
            await call.pace.pause()
        return entries

    async def _missing(self, call: Call[MetadataRequest]) -> list[str]:
        """Returns the valid names of the requested topics that the view lacks."""
        missing: list[str] = []

        def note(requested: MetadataRequestTopic) -> None:
            name = requested.name
            # Kafka reports its metadata log as an unknown topic. An attempt to create that log
            # would give another error, so it does not count as missing.
            if not name or name == KRAFT_LOG:
                return
            is_unknown = self._services.find_topic(requested.topic_key) is None
            # `check_topic_name` returns why a name is invalid, or None.
            if is_unknown and not check_topic_name(name):
                missing.append(name)

        await call.pace.map(note, call.body.topics or ())
        return missing

    async def _create_missing(
        self, call: Call[MetadataRequest], allows: Callable[[str], bool]
    ) -> dict[str, ErrorCode]:
        """Creates the unknown topics, and returns their errors.

        Topics past the limit get the error that makes a client ask again.
        """
        missing = await self._missing(call)
        errors = dict.fromkeys(missing[AUTO_CREATED_TOPICS.most :], ErrorCode.leader_not_available)
        if first := [name for name in missing[: AUTO_CREATED_TOPICS.most] if allows(name)]:
            errors |= await self._creation.create_automatically(first, call)
        return errors

    def _unknown(
        self, requested: MetadataRequestTopic, errors: dict[str, ErrorCode]
    ) -> MetadataResponseTopic:
        """Returns the entry of a topic that does not exist; `errors` has the outcomes of creations."""
        # Kafka sent an empty name for an unknown id until names became nullable in v12.
        name, topic_id = requested.name or "", requested.topic_id
        if topic_id is not None:
            error = ErrorCode.unknown_topic_id
        elif check_topic_name(name):
            error = ErrorCode.invalid_topic_exception
        else:
            error = errors.get(name, ErrorCode.unknown_topic_or_partition)
        return {"error_code": error, "name": name, "topic_id": topic_id, "partitions": ()}

    async def _describe(self, topic: TopicInfo, call: Call, shown: _Shown) -> MetadataResponseTopic:
        """Returns the entry of an existing topic, and adds its partitions' leaders to `shown`."""
        described = await self._cache.partitions(topic, call)
        shown.append(described.leaders)
        return {
            "error_code": ErrorCode.none,
            "name": topic.name,
            "topic_id": topic.topic_id,
            "is_internal": topic.name in INTERNAL_TOPICS,
            "partitions": described.encoded,
        }


class DescribeTopicPartitionsHandler(ApiHandler):
    """Serves DescribeTopicPartitions v0 (KIP-966)."""

    async def __call__(
        self, call: Call[DescribeTopicPartitionsRequest]
    ) -> DescribeTopicPartitionsResponse:
        """Describes one page of partitions, ordered by topic name and partition.

        The page begins at the request's cursor, and has room for at least one partition. If more
        partitions follow, the response has the next cursor.
        """
        view, cursor = self._services.view, call.body.cursor
        requested_names = {topic.name for topic in call.body.topics}
        first_topic, first_index = (
            (cursor.topic_name, cursor.partition_index) if cursor else ("", 0)
        )
        is_cursor_unrequested = cursor and requested_names and first_topic not in requested_names
        if first_index < 0 or is_cursor_unrequested:
            return {
                "topics": [
                    _failed_topic(name, ErrorCode.invalid_request) for name in requested_names
                ]
            }
        limit = self._services.config.max_described_partitions
        remaining_partitions = max(1, min(call.body.response_partition_limit, limit))
        topics: list[DescribeTopicPartitionsResponseTopic] = []
        names = requested_names or view.topics  # A request without names asks for all topics.
        for name in sorted(name for name in names if name >= first_topic):
            await call.pace.pause()
            if call.allows_topic is not None and not call.allows_topic(name):
                continue
            topic = view.topic(name)
            if topic is None:
                topics.append(_failed_topic(name, ErrorCode.unknown_topic_or_partition))
                continue
            start = first_index if name == first_topic else 0
            page = topic.partitions[start : start + remaining_partitions]
            # If the page is already full, this topic only supplies the next cursor.
            if remaining_partitions:
                topics.append(self._describe(topic, page, call.client.listener))
            if start + remaining_partitions < len(topic.partitions):
                return {
                    "topics": topics,
                    "next_cursor": {
                        "topic_name": name,
                        "partition_index": start + remaining_partitions,
                    },
                }
            remaining_partitions -= len(page)
        return {"topics": topics}

    def _describe(
        self, topic: TopicInfo, page: tuple[PartitionInfo, ...], listener: str
    ) -> DescribeTopicPartitionsResponseTopic:
        """Returns a topic's entry for the partitions in `page`, with the replicas shown to clients."""
        as_shown = kind_of(topic.configs).placement(self._services.view, topic)
        partitions: list[DescribeTopicPartitionsResponsePartition] = [
            {
                **partition_entry(self._services.view.brokers, info, listener),
                "error_code": ErrorCode.none,
                "eligible_leader_replicas": (),
                "last_known_elr": info.last_known_isr if info.leader == NO_LEADER else (),
            }
            for info in map(as_shown, page)
        ]
        return {
            "error_code": ErrorCode.none,
            "name": topic.name,
            "topic_id": topic.topic_id,
            "is_internal": topic.name in INTERNAL_TOPICS,
            "partitions": partitions,
        }


class DescribeClusterHandler(ApiHandler):
    """Handles DescribeCluster v0 to v2."""

    async def __call__(self, call: Call[DescribeClusterRequest]) -> DescribeClusterResponse:
        """Describes brokers as Metadata does, and fenced ones when asked for."""
        view = self._services.view
        if call.body.endpoint_type != _BROKERS_ENDPOINT:
            return {
                "error_code": ErrorCode.mismatched_endpoint_type,
                "error_message": "this is a broker endpoint",
                "cluster_id": view.cluster_id or "",
                "brokers": (),
            }
        brokers = view.brokers.values() if call.body.include_fenced_brokers else view.live_brokers()
        entries: list[DescribeClusterBroker] = [
            {
                "broker_id": broker.broker_id,
                "host": endpoint.host,
                "port": endpoint.port,
                "rack": broker.rack or None,
                "is_fenced": not broker.alive,
            }
            for broker in brokers
            if (endpoint := broker.endpoint(call.client.listener)) is not None
        ]
        return {
            "error_code": ErrorCode.none,
            "cluster_id": view.cluster_id or str(KafkaUuid.ZERO),
            "controller_id": _controller(
                self._services, [entry["broker_id"] for entry in entries if not entry["is_fenced"]]
            ),
            "brokers": entries,
        }


def _broker_entry(broker: BrokerInfo, listener: str) -> MetadataResponseBroker | None:
    """Returns a broker's entry with its address on `listener`, or None if it has none there."""
    endpoint = broker.endpoint(listener)
    if endpoint is None:
        return None
    return {
        "node_id": broker.broker_id,
        "host": endpoint.host,
        "port": endpoint.port,
        "rack": broker.rack or None,
    }


def _lists_leaders(brokers: Sequence[MetadataResponseBroker], shown: _Shown) -> bool:
    listed = {NO_LEADER, *(broker["node_id"] for broker in brokers)}
    return all(map(listed.issuperset, shown))


def _controller(services: BrokerServices, listed: Sequence[int]) -> int:
    """The controller's id. Every broker accepts admin requests, so it names itself unless it has left the cluster."""
    own = services.config.node_id
    return own if own in listed or not listed else listed[0]


def _failed_topic(name: str, code: ErrorCode) -> DescribeTopicPartitionsResponseTopic:
    return {"error_code": code, "name": name, "topic_id": None, "partitions": ()}
