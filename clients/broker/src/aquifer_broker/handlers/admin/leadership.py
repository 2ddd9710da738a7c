"""ElectLeaders, AlterPartitionReassignments, ListPartitionReassignments and UnregisterBroker.

The metadata service makes the changes. The *view* is this broker's copy of the cluster's metadata,
which shows them a little later. A *key* is a topic name with a partition number.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Final

from aquifer_core.cluster_metadata.topology import NO_LEADER, PartitionInfo, PartitionResult
from aquifer_core.errors import (
    AquiferError,
    DeadlineExceededError,
    ErrorReason,
    RemoteResourceNotFoundError,
)
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.topic_kind import kind_of
from aquifer_broker.handlers.services import ApiHandler, BrokerServices
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.entities import ErrorFields, millis, no_error
from aquifer_broker.protocol.error_codes import error_code_of
from aquifer_broker.protocol.messages.requests import (
    AlterPartitionReassignmentsRequest,
    ElectLeadersRequest,
    ListPartitionReassignmentsRequest,
    UnregisterBrokerRequest,
)
from aquifer_broker.protocol.messages.responses import (
    AlterPartitionReassignmentsResponse,
    ElectLeadersResponse,
    ListPartitionReassignmentsResponse,
    OngoingPartitionReassignment,
    UnregisterBrokerResponse,
)

_PREFERRED: Final = 0
_UNCLEAN: Final = 1
_BATCH_SIZE: Final = 1_000
_VIEW_WAIT_S: Final = 2.0
_MAX_TOPIC_LENGTH: Final = 249
_NO_TOPIC: Final = PartitionResult(
    partition=None,
    error=RemoteResourceNotFoundError("no such topic", reason=ErrorReason.TOPIC_NOT_FOUND),
)

_Key = tuple[str, int]


class ElectLeadersHandler(ApiHandler):
    """Serves ElectLeaders v0 to v2."""

    async def __call__(self, call: Call[ElectLeadersRequest]) -> ElectLeadersResponse:
        """Elects leaders for the named partitions or, without a list, for all that need an election.

        An unclean election is needed by a partition without a leader, and a preferred election by
        one whose first replica does not lead.
        """
        election_type = call.body.election_type
        if election_type not in (_PREFERRED, _UNCLEAN):
            return {"error_code": ErrorCode.invalid_request, "replica_election_results": ()}
        unclean = election_type == _UNCLEAN
        if call.body.topic_partitions is None:
            keys = self._needing_election(unclean=unclean)
        else:
            keys = [
                (topic.topic, number)
                for topic in call.body.topic_partitions
                for number in topic.partitions
            ]
        results = await _execute(
            self._services,
            call,
            list(dict.fromkeys(keys)),
            lambda batch: self._services.metadata.elect_leaders(batch, unclean=unclean),
        )
        outcomes = await call.pace.map(partial(_election_entry, unclean=unclean), results.values())
        entries = dict(zip(results, outcomes, strict=True))
        return {
            "error_code": ErrorCode.none,
            "replica_election_results": [
                {
                    "topic": topic,
                    "partition_result": [
                        {"partition_id": number, **entry} for number, entry in partitions
                    ],
                }
                for topic, partitions in _by_topic(entries)
            ],
        }

    def _needing_election(self, *, unclean: bool) -> list[_Key]:
        """Returns the partitions that need an unclean election, or else a preferred one."""
        partitions = self._services.view.partitions()
        if unclean:
            return [
                (topic.name, info.partition)
                for topic, info in partitions
                if info.leader == NO_LEADER
            ]
        return [
            (topic.name, info.partition)
            for topic, info in partitions
            if info.leader not in info.replicas[:1]  # The first replica is the preferred leader.
        ]


class AlterPartitionReassignmentsHandler(ApiHandler):
    """Serves AlterPartitionReassignments v0 and v1."""

    async def __call__(
        self, call: Call[AlterPartitionReassignmentsRequest]
    ) -> AlterPartitionReassignmentsResponse:
        """Starts or replaces reassignments; null replicas cancel one."""
        may_resize = call.body.allow_replication_factor_change
        targets = {
            (topic.name, partition.partition_index): partition.replicas
            for topic in call.body.topics
            for partition in topic.partitions
        }
        # This broker answers what it can, and sends the other partitions to the metadata service.
        entries = {}
        for key, target in targets.items():
            if entry := self._answer_here(call, key, target, may_resize):
                entries[key] = entry
            await call.pace.pause()
        results = await _execute(
            self._services,
            call,
            [key for key in targets if key not in entries],
            lambda batch: self._services.metadata.reassign(
                {key: targets[key] or () for key in batch}
            ),
        )
        for key, result in results.items():
            entries[key] = _reassignment_entry(result, cancelling=targets[key] is None)
            await call.pace.pause()
        return {
            **no_error(),
            "allow_replication_factor_change": may_resize,
            "responses": [
                {
                    "name": topic,
                    "partitions": [
                        {"partition_index": number, **entry} for number, entry in partitions
                    ],
                }
                for topic, partitions in _by_topic(entries)
            ],
        }

    def _answer_here(
        self, call: Call, key: _Key, target: Sequence[int] | None, may_resize: bool
    ) -> ErrorFields | None:
        """Returns the result of a reassignment that this broker can decide, or else None.

        None means that the metadata service must decide. `target` is None for a cancellation.

        A coordinated partition has no real replicas, but Metadata shows some. A reassignment to
        exactly those succeeds without effect, so that tools can send back what they have read.
        """
        if target is None:
            return None
        if not target:
            return _entry(ErrorCode.invalid_replica_assignment, "the list of replicas is empty")
        view = self._services.view
        topic_name, partition = key
        topic = view.topic(topic_name)
        if topic is None or (info := topic.partition(partition)) is None:
            return None
        kind = kind_of(topic.configs)
        if not kind.is_replicated:
            # The client may have seen either of two placements. Metadata uses the zones of the
            # client's listener, and DescribeTopicPartitions uses no listener ("").
            placements = (
                kind.placement(view, topic, listener, call.request.client_id)
                for listener in (call.client.listener, "")
            )
            is_shown_to_client = any(place(info).replicas == tuple(target) for place in placements)
            return no_error() if is_shown_to_client and kind.is_diskless else None
        if not may_resize and len(target) != info.replication_factor:
            return _entry(
                ErrorCode.invalid_replication_factor,
                f"the request forbids changing the replication factor from {info.replication_factor} to {len(target)}",
            )
        return None


class ListPartitionReassignmentsHandler(ApiHandler):
    """Serves ListPartitionReassignments v0."""

    async def __call__(
        self, call: Call[ListPartitionReassignmentsRequest]
    ) -> ListPartitionReassignmentsResponse:
        """Lists the ongoing reassignments of the named partitions, or of all."""
        topics = call.body.topics
        named = {
            (topic.name, number) for topic in topics or () for number in topic.partition_indexes
        }
        ongoing = {
            (topic.name, info.partition): info
            for topic, info in self._services.view.partitions()
            if info.target_replicas and (topics is None or (topic.name, info.partition) in named)
        }
        return {
            **no_error(),
            "topics": [
                {"name": topic, "partitions": [_ongoing(info) for _, info in partitions]}
                for topic, partitions in _by_topic(ongoing)
            ],
        }


class UnregisterBrokerHandler(ApiHandler):
    """Serves UnregisterBroker v0."""

    async def __call__(self, call: Call[UnregisterBrokerRequest]) -> UnregisterBrokerResponse:
        """Removes a decommissioned broker; refuses one that is running or has replicas."""
        view, broker_id = self._services.view, call.body.broker_id
        try:
            await self._services.metadata.remove_broker(broker_id)
        except AquiferError as error:
            is_unknown = error.reason is ErrorReason.BROKER_NOT_FOUND
            code = ErrorCode.broker_id_not_registered if is_unknown else error_code_of(error)
            return _entry(code, error.message)
        await view.wait_until(lambda: broker_id not in view.brokers, _VIEW_WAIT_S)
        return no_error()


async def _execute(
    services: BrokerServices,
    call: Call[ElectLeadersRequest | AlterPartitionReassignmentsRequest],
    keys: Sequence[_Key],
    send: Callable[[Sequence[_Key]], Awaitable[list[PartitionResult]]],
) -> dict[_Key, PartitionResult]:
    """Calls `send` for the partitions in batches, and returns a result for each partition.

    If a call fails or the request times out, the partitions without a result get that error. Before
    it returns, it waits briefly for this broker's view to show the changes.
    """
    # A batch repeats the topic's name for each partition, so a name that is too long is not sent.
    results = {
        (topic, number): _NO_TOPIC for topic, number in keys if len(topic) > _MAX_TOPIC_LENGTH
    }
    to_send = [key for key in keys if key not in results]
    timeout_ms = millis(call.body.timeout)
    failure: AquiferError | None = None
    try:
        async with asyncio.timeout(timeout_ms / 1000 if timeout_ms > 0 else None):
            for start in range(0, len(to_send), _BATCH_SIZE):
                batch = to_send[start : start + _BATCH_SIZE]
                results.update(zip(batch, await send(batch), strict=True))
                await call.pace.pause()
    except TimeoutError:
        failure = DeadlineExceededError(f"no response from the metadata service in {timeout_ms} ms")
    except AquiferError as error:
        failure = error

    def visible() -> bool:
        """Whether the view has caught up with every result, for the partitions that it knows."""
        return all(
            seen.partition_epoch >= result.partition.partition_epoch
            for key, result in results.items()
            if result.partition is not None and (seen := _current(services, key)) is not None
        )

    await services.view.wait_until(visible, _VIEW_WAIT_S)
    failed = dict.fromkeys(keys, PartitionResult(partition=None, error=failure))
    return failed | results  # Only the partitions without a result keep the failure.


def _election_entry(result: PartitionResult, unclean: bool) -> ErrorFields:
    """Returns the error code and message with which Kafka reports an election's result."""
    if result.error is None:
        return _entry(ErrorCode.none if result.changed else ErrorCode.election_not_needed)
    code = error_code_of(result.error)
    if result.error.reason is ErrorReason.NOT_LEADER:
        code = (
            ErrorCode.eligible_leaders_not_available
            if unclean
            else ErrorCode.preferred_leader_not_available
        )
    return _entry(code, result.error.message)


def _reassignment_entry(result: PartitionResult, *, cancelling: bool) -> ErrorFields:
    if result.error is None:
        nothing_to_cancel = cancelling and not result.changed
        return _entry(
            ErrorCode.no_reassignment_in_progress if nothing_to_cancel else ErrorCode.none
        )
    if result.error.reason is ErrorReason.INVALID_REPLICATION_FACTOR:
        return _entry(ErrorCode.invalid_replica_assignment, result.error.message)
    return _entry(error_code_of(result.error), result.error.message)


def _current(services: BrokerServices, key: _Key) -> PartitionInfo | None:
    topic = services.view.topic(key[0])
    return None if topic is None else topic.partition(key[1])


def _entry(code: ErrorCode, message: str | None = None) -> ErrorFields:
    return {"error_code": code, "error_message": message}


def _ongoing(info: PartitionInfo) -> OngoingPartitionReassignment:
    return {
        "partition_index": info.partition,
        "replicas": info.replicas,
        "adding_replicas": info.adding_replicas,
        "removing_replicas": info.removing_replicas,
    }


def _by_topic[Value](values: Mapping[_Key, Value]) -> Iterable[tuple[str, list[tuple[int, Value]]]]:
    """Returns each topic's name with its partitions' numbers and values."""
    topics: dict[str, list[tuple[int, Value]]] = defaultdict(list)
    for (topic, number), value in values.items():
        topics[topic].append((number, value))
    return topics.items()
