"""DescribeProducers, DescribeTransactions and ListTransactions (KIP-664)."""

import functools
import time
from collections.abc import Callable, Sequence
from typing import Final

from aquifer_core.bounds.coordination import REGEX_MATCHING
from aquifer_core.cluster_metadata.transactions import (
    ProducerIdentity,
    Transaction,
    TransactionPhase,
)
from kio.schema.errors import ErrorCode

from aquifer_broker.coordination.limits import GroupError, check, in_turns
from aquifer_broker.coordination.regex import checked_regex
from aquifer_broker.handlers.services import ApiHandler, BrokerServices
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.messages.requests import (
    DescribeProducersRequest,
    DescribeTransactionsRequest,
    ListTransactionsRequest,
)
from aquifer_broker.protocol.messages.responses import (
    DescribeProducersPartitionResponse,
    DescribeProducersResponse,
    DescribeProducersTopicResponse,
    DescribeTransactionsResponse,
    DescribeTransactionsTransactionState,
    ListTransactionsResponse,
    ProducerState,
)
from aquifer_broker.transactions.errors import TransactionError
from aquifer_broker.transactions.requests import by_topic

_KAFKA_STATES: Final = frozenset({*TransactionPhase, "PrepareEpochFence", "Dead"})
_BLANK: Final = Transaction(
    transactional_id="", producer=ProducerIdentity(0, 0), timeout_ms=0, started_ms=0
)


class DescribeProducersHandler:
    """Serves DescribeProducers v0, on any replica."""

    def __init__(self, services: BrokerServices) -> None:
        self._partitions = services.partitions

    async def __call__(self, call: Call[DescribeProducersRequest]) -> DescribeProducersResponse:
        """Lists the producers of each partition."""
        behind = await self._partitions.catch_up(
            (topic.name, topic.partition_indexes) for topic in call.body.topics
        )
        topics: list[DescribeProducersTopicResponse] = []
        for topic in call.body.topics:
            partitions = await call.pace.map(
                functools.partial(self._describe, behind, topic.name), topic.partition_indexes
            )
            topics.append({"name": topic.name, "partitions": partitions})
            await call.pace.pause()
        return {"topics": topics}

    def _describe(
        self, behind: set[tuple[str, int]], topic: str, index: int
    ) -> DescribeProducersPartitionResponse:
        """Returns the active producers of one partition, or its error.

        `behind` has the coordinated partitions whose logs on this broker could not catch up.
        """
        # Any replica answers. Without one, `leader` supplies the error code.
        partition = self._partitions.get(topic, index) or self._partitions.leader(topic, index)
        if (topic, index) in behind:
            partition = ErrorCode.not_leader_or_follower
        if isinstance(partition, ErrorCode):
            return {"partition_index": index, "error_code": partition, "active_producers": ()}
        producers: list[ProducerState] = [
            {
                "producer_id": producer.producer_id,
                "producer_epoch": producer.producer_epoch,
                "last_sequence": producer.last_sequence,
                "last_timestamp": producer.last_timestamp_ms,
                "coordinator_epoch": producer.coordinator_epoch,
                "current_txn_start_offset": producer.current_txn_start_offset,
            }
            for producer in partition.log.active_producers()
        ]
        return {
            "partition_index": index,
            "error_code": ErrorCode.none,
            "active_producers": producers,
        }


class DescribeTransactionsHandler:
    """Serves DescribeTransactions v0."""

    def __init__(self, services: BrokerServices) -> None:
        self._coordinator = services.transactions.coordinator

    async def __call__(
        self, call: Call[DescribeTransactionsRequest]
    ) -> DescribeTransactionsResponse:
        """Describes ids that this broker coordinates."""
        keys = in_turns(dict.fromkeys(call.body.transactional_ids))
        return {"transaction_states": [await self._describe(key) async for key in keys]}

    async def _describe(self, key: str) -> DescribeTransactionsTransactionState:
        """Returns the state of the transactional id `key`, or its error with blank values."""
        try:
            code, state = ErrorCode.none, await self._coordinator.describe(key)
        except TransactionError as error:
            code, state = error.kafka_error_code, _BLANK
        return {
            "error_code": code,
            "transactional_id": key,
            "transaction_state": "" if code else state.phase.value,
            "transaction_timeout": state.timeout_ms,
            "transaction_start_time": state.started_ms,
            "producer_id": state.producer.producer_id,
            "producer_epoch": state.producer.epoch,
            "topics": [
                {"topic": name, "partitions": indexes}
                for name, indexes in by_topic(state.partitions)
            ],
        }


class ListTransactionsHandler(ApiHandler):
    """Serves ListTransactions v0 to v2."""

    async def __call__(self, call: Call[ListTransactionsRequest]) -> ListTransactionsResponse:
        """Lists the ids that this broker coordinates and that pass every filter."""
        regex = call.body.transactional_id_pattern
        try:
            pattern = checked_regex(regex) if regex else None
            states = await self._services.transactions.coordinator.describe_all()
            if pattern is not None:
                states = await _matching(call, pattern.fullmatch, states)
        except GroupError as error:
            return {"error_code": error.kafka_error_code, "transaction_states": ()}
        except TransactionError:
            return {"error_code": ErrorCode.coordinator_load_in_progress, "transaction_states": ()}
        phases, producer_ids = set(call.body.state_filters), set(call.body.producer_id_filters)
        duration_ms = call.body.duration_filter
        now_ms = self._services.clock.now_ms()
        return {
            "error_code": ErrorCode.none,
            "unknown_state_filters": sorted(phases - _KAFKA_STATES),
            "transaction_states": [
                {
                    "transactional_id": state.transactional_id,
                    "producer_id": state.producer.producer_id,
                    "transaction_state": state.phase.value,
                }
                for state in states
                if (not phases or state.phase in phases)
                and (not producer_ids or state.producer.producer_id in producer_ids)
                and (duration_ms < 0 or now_ms - state.started_ms > duration_ms)
            ],
        }


async def _matching(
    call: Call, matches: Callable[[str], object], states: Sequence[Transaction]
) -> list[Transaction]:
    """Returns the transactions whose id satisfies `matches`, within a limit on the total CPU time.

    A single match of a regular expression can be slow, so other requests may run after each.
    """
    found, used_s = [], 0.0
    for state in states:
        started_s = time.thread_time()
        if matches(state.transactional_id):
            found.append(state)
        used_s += time.thread_time() - started_s
        check(REGEX_MATCHING, int(used_s * 1000), ErrorCode.invalid_regular_expression)
        await call.pace.pause()
    return found
