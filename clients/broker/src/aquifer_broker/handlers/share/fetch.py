"""ShareFetch and ShareAcknowledge (KIP-932).

A partition's *key* is its topic id and its number. A share session's `fetching` holds the keys of
the partitions that its member reads.
"""

import asyncio
import time
from collections.abc import Awaitable, Collection, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import groupby
from typing import Final

from aquifer_core.bounds.coordination import SHARE_SESSION_PARTITIONS
from aquifer_core.errors import AquiferError, InvalidRequestError
from kio.schema.errors import ErrorCode

from aquifer_broker.coordination.assigned.assignors import PartitionKey, by_topic
from aquifer_broker.coordination.assigned.values import GroupError
from aquifer_broker.coordination.limits import check
from aquifer_broker.handlers.groups.heartbeats import error_fields, partition_key
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.handlers.share.offsets import initial_offset
from aquifer_broker.handlers.share.read import ReadLimits, ReadResult, ShareRead
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.entities import ErrorFields, millis, no_error
from aquifer_broker.protocol.messages.requests import (
    ShareAcknowledgementBatch,
    ShareAcknowledgeRequest,
    ShareFetchAcknowledgementBatch,
    ShareFetchRequest,
)
from aquifer_broker.protocol.messages.responses import (
    ShareAcknowledgeResponse,
    ShareFetchLeaderIdAndEpoch,
    ShareFetchPartitionData,
    ShareFetchResponse,
)
from aquifer_broker.share.manager import CLOSE_EPOCH, OPEN_EPOCH, ShareSession
from aquifer_broker.share.window import Acknowledgement, AcknowledgeType

type _Body = ShareFetchRequest | ShareAcknowledgeRequest
type _Batch = ShareFetchAcknowledgementBatch | ShareAcknowledgementBatch
type _Errors = dict[PartitionKey, ErrorFields]

# The acquire modes of KIP-1206.
_BATCH_OPTIMIZED: Final = 0
_RECORD_LIMIT: Final = 1
_MAX_MEMBER_ID_LENGTH: Final = 36
# Clients repeat a failed fetch at once.
_FAILURE_DELAY_S: Final = 0.1
_MIN_LOAD_WAIT_S: Final = 0.5
_NO_LEADER_HINT: Final[ShareFetchLeaderIdAndEpoch] = {"leader_id": -1, "leader_epoch": -1}


class ShareHandlers:
    """Serves ShareFetch and ShareAcknowledge v1 and v2."""

    def __init__(self, services: BrokerServices) -> None:
        self._services = services
        self._shares = services.shares

    async def fetch(self, call: Call[ShareFetchRequest]) -> ShareFetchResponse:
        """Applies a request's acknowledgements durably, then acquires records for the member.

        A request that fails as a whole is answered after a short delay, since clients repeat it at
        once.
        """
        body = call.body
        requested = _requested(body)  # Partition -> its acknowledgement batches, if any.
        started_s = time.monotonic()
        try:
            limits = self._limits(call)
            if body.share_session_epoch == OPEN_EPOCH and any(requested.values()):
                raise InvalidRequestError("a request that opens a session cannot acknowledge")
            session = await self._session(call, requested)
        except (GroupError, AquiferError) as error:
            await asyncio.sleep(_FAILURE_DELAY_S)
            return {**self._fetch_response(body, {}), **error_fields(error)}
        session.fetching.update(dict.fromkeys(requested))
        for topic in body.forgotten_topics_data:
            for number in topic.partitions:
                session.forget(partition_key(topic.topic_id, number))
        acknowledged = await self._acknowledge(session, call, requested)
        results = {key: _fetched_partition(key, outcome) for key, outcome in acknowledged.items()}
        if session.fetching and limits.max_records > 0:
            async with self._services.partitions.readers:
                outcomes = await self._read(session, call, limits, started_s)
            for key, outcome in outcomes.items():
                # The session also reads partitions that this request does not name.
                without_records = results.get(key) or _fetched_partition(key, no_error())
                results[key] = {**without_records, **outcome}
        return self._fetch_response(body, results)

    async def acknowledge(self, call: Call[ShareAcknowledgeRequest]) -> ShareAcknowledgeResponse:
        """Applies acknowledgements durably."""
        body, requested = call.body, _requested(call.body)
        try:
            if body.share_session_epoch == OPEN_EPOCH:
                raise GroupError(
                    ErrorCode.invalid_share_session_epoch, "only ShareFetch can open a session"
                )
            check(SHARE_SESSION_PARTITIONS, len(requested), ErrorCode.invalid_request)
            session = await self._session(call, ())
        except (GroupError, AquiferError) as error:
            return {**self._acknowledge_response(body, {}), **error_fields(error)}
        results = await self._acknowledge(session, call, requested)
        return self._acknowledge_response(body, results)

    def _limits(self, call: Call[ShareFetchRequest]) -> ReadLimits:
        """Validates a ShareFetch request's acquire mode and limits, and returns them."""
        body = call.body
        mode = body.share_acquire_mode
        if mode not in (_BATCH_OPTIMIZED, _RECORD_LIMIT):
            raise InvalidRequestError(f"unknown acquire mode {mode}")
        if body.is_renew_ack and any(
            (body.max_wait, body.min_bytes, body.max_bytes, body.max_records)
        ):
            raise InvalidRequestError("a request that renews locks must set its fetch limits to 0")
        return ReadLimits(
            max_wait_s=millis(body.max_wait) / 1000,
            min_bytes=body.min_bytes,
            max_bytes=min(body.max_bytes, self._services.config.fetch_max_bytes),
            max_records=body.max_records,
            exact=mode == _RECORD_LIMIT,
        )

    async def _session(self, call: Call[_Body], fetched: Collection[PartitionKey]) -> ShareSession:
        """Validates a request's ids, and returns its share session, opened or continued by its epoch.

        `fetched` has the partitions that the request asks to read.
        """
        body = call.body
        if not body.group_id or not body.member_id or len(body.member_id) > _MAX_MEMBER_ID_LENGTH:
            raise InvalidRequestError(
                f"a group id and a member id of up to {_MAX_MEMBER_ID_LENGTH} characters are required"
            )
        await self._services.groups.check_id(body.group_id)
        return self._shares.session(
            body.group_id, body.member_id, body.share_session_epoch, call.client, fetched
        )

    async def _acknowledge(
        self,
        session: ShareSession,
        call: Call[_Body],
        requested: Mapping[PartitionKey, Sequence[_Batch]],
    ) -> _Errors:
        """Applies the acknowledgements, and returns the outcome for each requested partition.

        It then closes the session if the request has the closing epoch.
        """
        body = call.body

        async def apply(key: PartitionKey) -> None:
            acknowledgements = _acknowledgements(requested[key], renews=body.is_renew_ack)
            if any(run.kind is AcknowledgeType.RENEW for run in acknowledgements):
                name = "share.renew.acknowledge.enable"
                if not self._services.groups.configs.value(session.group_id, name):
                    raise GroupError(ErrorCode.invalid_record_state, f"the group has {name}=false")
            await self._shares.acknowledge(session, key, acknowledgements)

        with_acknowledgements = [key for key in requested if requested[key]]
        allowed, failures = self._authorize(call, with_acknowledgements)
        failures |= await _failures({key: apply(key) for key in allowed})
        if body.share_session_epoch == CLOSE_EPOCH:
            await self._shares.close(session)
        return {key: failures.get(key) or no_error() for key in requested}

    def _authorize(
        self, call: Call, keys: list[PartitionKey]
    ) -> tuple[list[PartitionKey], _Errors]:
        """The partitions that the client may read, and the errors of the others."""
        denied: _Errors = {}
        if call.allows_topic is not None:
            for key in keys:
                if (topic := self._services.view.topic_by_id(key[0])) is None:
                    denied[key] = {"error_code": ErrorCode.unknown_topic_id, "error_message": None}
                elif not call.allows_topic(topic.name):
                    denied[key] = {
                        "error_code": ErrorCode.topic_authorization_failed,
                        "error_message": None,
                    }
        return [key for key in keys if key not in denied], denied

    async def _read(
        self, session: ShareSession, call: Call, limits: ReadLimits, started_s: float
    ) -> Mapping[PartitionKey, ErrorFields | ReadResult]:
        """Acquires records from the session's partitions, and returns each one's records or error.

        The share state of each partition is loaded first. Partitions that are not loaded in time
        are skipped. Loading counts towards the request's maximum wait, because clients derive their
        request timeout from that wait.
        """
        deadline_s = started_s + limits.max_wait_s
        keys, failures = self._authorize(call, list(session.fetching))
        failures |= {key: error_fields(error) for key, error in self._shares.not_led(keys).items()}
        keys = [key for key in keys if key not in failures]
        loads = await self._shares.attach(
            session,
            keys,
            partial(initial_offset, self._services),
            max(_MIN_LOAD_WAIT_S, deadline_s - time.monotonic()),
        )
        failures |= await _failures(loads)
        wait_s = deadline_s - time.monotonic()
        if failures:
            # The client should hear of the errors soon.
            wait_s = min(wait_s, _FAILURE_DELAY_S)
        keys = [key for key in keys if key not in session.loading]
        read = ShareRead(self._services, session, replace(limits, max_wait_s=wait_s), keys)
        await read.run()
        if read.results and not any("records" in result for result in read.results.values()):
            # The read found only errors, after which the client would fetch again at once.
            await asyncio.sleep(_FAILURE_DELAY_S)
        return {**failures, **read.results}

    def _fetch_response(
        self, body: ShareFetchRequest, results: Mapping[PartitionKey, ShareFetchPartitionData]
    ) -> ShareFetchResponse:
        return {
            "error_code": ErrorCode.none,
            "acquisition_lock_timeout": self._shares.settings(body.group_id or "").lock_ms,
            "responses": [
                {
                    "topic_id": topic_id,
                    "partitions": [results[topic_id, number] for number in numbers],
                }
                for topic_id, numbers in by_topic(results).items()
            ],
            "node_endpoints": (),
        }

    def _acknowledge_response(
        self, body: ShareAcknowledgeRequest, outcomes: _Errors
    ) -> ShareAcknowledgeResponse:
        return {
            "error_code": ErrorCode.none,
            "acquisition_lock_timeout": self._shares.settings(body.group_id or "").lock_ms,
            "responses": [
                {
                    "topic_id": topic_id,
                    "partitions": [
                        {
                            "partition_index": number,
                            "current_leader": _NO_LEADER_HINT,
                            **outcomes[topic_id, number],
                        }
                        for number in numbers
                    ],
                }
                for topic_id, numbers in by_topic(outcomes).items()
            ],
            "node_endpoints": (),
        }


def _fetched_partition(key: PartitionKey, acknowledged: ErrorFields) -> ShareFetchPartitionData:
    """Returns a partition without records, with the outcome of its acknowledgements."""
    _, number = key
    return {
        "partition_index": number,
        "error_code": ErrorCode.none,
        "acknowledge_error_code": acknowledged["error_code"],
        "acknowledge_error_message": acknowledged["error_message"],
        "current_leader": _NO_LEADER_HINT,
        "records": b"",
        "acquired_records": (),
    }


async def _failures(work: Mapping[PartitionKey, Awaitable[None]]) -> _Errors:
    """Awaits each partition's work concurrently, and returns the errors of those that raised."""
    failures: _Errors = {}

    async def run(key: PartitionKey) -> None:
        try:
            await work[key]
        except Exception as error:
            failures[key] = error_fields(error, ErrorCode.kafka_storage_error)

    await asyncio.gather(*map(run, work))
    return failures


def _requested(body: _Body) -> dict[PartitionKey, list[_Batch]]:
    """The acknowledgement batches of each partition in a request."""
    requested: dict[PartitionKey, list[_Batch]] = {}
    for topic in body.topics:
        for partition in topic.partitions:
            key = partition_key(topic.topic_id, partition.partition_index)
            requested.setdefault(key, []).extend(partition.acknowledgement_batches)
    return requested


def _acknowledgements(batches: Sequence[_Batch], *, renews: bool) -> list[Acknowledgement]:
    """Validates acknowledgement batches, and returns their runs of offsets with the same type.

    A batch has one type for all its offsets, or one for each. RENEW is valid only if `renews` is
    set.
    """
    highest_type = AcknowledgeType.RENEW if renews else AcknowledgeType.REJECT
    runs: list[Acknowledgement] = []
    for batch in batches:
        offset, types = batch.first_offset, batch.acknowledge_types
        offset_count = batch.last_offset - offset + 1
        previous_last_offset = runs[-1].last if runs else -1
        if offset_count < 1 or offset <= previous_last_offset:
            raise InvalidRequestError("acknowledged offsets must ascend without overlapping")
        if len(types) not in (1, offset_count) or min(types) < 0 or max(types) > highest_type:
            raise InvalidRequestError("give one valid acknowledgement type, or one per offset")
        for kind, run in groupby(types):
            count = offset_count if len(types) == 1 else len(list(run))
            runs.append(Acknowledgement(offset, offset + count - 1, AcknowledgeType(kind)))
            offset += count
    return runs
