"""Holds Produce, Fetch and ShareFetch to the client's quota.

A throttled request is answered at once, and its connection is muted for the throttle time (KIP-219).
"""

import time
from collections.abc import Awaitable
from dataclasses import replace
from typing import Final

from aquifer_rpc.telemetry import semconv
from kio.schema.errors import ErrorCode
from opentelemetry import metrics

from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.protocol.client import Deferred
from aquifer_broker.protocol.dispatch import Call, Handler, with_body
from aquifer_broker.protocol.messages.produce import ProduceAnswer
from aquifer_broker.protocol.messages.requests import (
    FetchRequest,
    ProduceRequest,
    ShareFetchRequest,
)
from aquifer_broker.protocol.messages.responses import FetchResponse, ShareFetchResponse
from aquifer_broker.quotas.limiter import Limiter, Usage

_THROTTLED: Final = metrics.get_meter("aquifer_broker").create_counter(
    **semconv.KAFKA_THROTTLE_TIME.arguments
)


def throttled_produce(
    services: BrokerServices, handler: Handler[ProduceRequest, ProduceAnswer]
) -> Handler[ProduceRequest, ProduceAnswer]:
    """Wraps the Produce handler in the client's quota.

    A request's size is charged to the quota before the request is handled, so that throttling also
    holds back the requests pipelined behind it. A throttled request's records are still stored;
    only its response gets a throttle time.
    """
    limiter = services.quotas.produce

    async def serve(call: Call[ProduceRequest]) -> ProduceAnswer:
        if (usage := _usage(services, limiter, call)) is not None:
            usage.record(call.request.size_bytes)
        throttle_ms = _throttle(call, usage)
        answer = await handler(call)
        if not throttle_ms or answer is None:
            return answer
        if isinstance(answer, Deferred):
            return answer.then(lambda response: {**response, "throttle_time": throttle_ms})
        return {**answer, "throttle_time": throttle_ms}

    return _if_any_quota(limiter, serve, handler)


def throttled_fetch(
    services: BrokerServices, handler: Handler[FetchRequest, FetchResponse]
) -> Handler[FetchRequest, FetchResponse]:
    """Wraps the Fetch handler in the client's quota.

    A fetch reads what fits the quota, and at least one batch. A client that is over its quota,
    before or after the read, gets a throttle time and no records.
    """
    limiter = services.quotas.fetch

    async def serve(call: Call[FetchRequest]) -> FetchResponse:
        if (usage := _usage(services, limiter, call)) is None:
            return await handler(call)
        throttle_ms = _throttle(call, usage)
        if not throttle_ms:
            answer = await handler(_within_allowance(call, usage))
            size_bytes = _record_bytes(answer)
            if not size_bytes:
                return answer
            # While the fetch waited for records, the quota may have changed, or other connections
            # may have used it up. The records are sent only if the client is still within it.
            usage = _usage(services, limiter, call)
            throttle_ms = _throttle(call, usage)
            if not throttle_ms:
                if usage is not None:
                    usage.record(size_bytes)
                return answer
        return {"throttle_time": throttle_ms, "error_code": ErrorCode.none, "responses": ()}

    return _if_any_quota(limiter, serve, handler)


def throttled_share_fetch(
    services: BrokerServices, handler: Handler[ShareFetchRequest, ShareFetchResponse]
) -> Handler[ShareFetchRequest, ShareFetchResponse]:
    """Wraps the ShareFetch handler in the client's fetch quota.

    A fetch reads what fits the quota. A client that is over its quota acquires no records, but its
    acknowledgements still apply. Records that were acquired are always sent.
    """
    limiter = services.quotas.fetch

    async def serve(call: Call[ShareFetchRequest]) -> ShareFetchResponse:
        if (usage := _usage(services, limiter, call)) is None:
            return await handler(call)
        if throttle_ms := _throttle(call, usage):
            without_records = with_body(call, replace(call.body, max_records=0))
            return {**await handler(without_records), "throttle_time": throttle_ms}
        answer = await handler(_within_allowance(call, usage))
        if size_bytes := _record_bytes(answer):
            usage.record(size_bytes)
        return answer

    return _if_any_quota(limiter, serve, handler)


def _if_any_quota[Body, Response](
    limiter: Limiter, limited: Handler[Body, Response], unlimited: Handler[Body, Response]
) -> Handler[Body, Response]:
    def serve(call: Call[Body]) -> Awaitable[Response]:
        return limited(call) if limiter.quotas else unlimited(call)

    return serve


def _usage(services: BrokerServices, limiter: Limiter, call: Call) -> Usage | None:
    """Returns the quota usage that a request counts towards, or None if the sender has no quota.

    Brokers are exempt. They are recognised by their proven identity, not by a replica id, which any
    client could send.
    """
    if services.sender_of(call) is not None:
        return None
    user = (call.client.principal or "").removeprefix("User:")
    return limiter.usage(user, call.request.client_id or "")


def _throttle(call: Call, usage: Usage | None) -> int:
    """Mutes the connection of a client that is over its quota; returns the throttle time in ms."""
    throttle_ms = 0 if usage is None else usage.throttle_ms()
    if throttle_ms:
        call.client.muted_until_s = time.monotonic() + throttle_ms / 1000
        _THROTTLED.add(throttle_ms / 1000, {semconv.KAFKA_API.key: call.request.api_key.name})
    return throttle_ms


def _within_allowance[Body: (FetchRequest, ShareFetchRequest)](
    call: Call[Body], usage: Usage
) -> Call[Body]:
    """Returns the call with `max_bytes` lowered to what the quota still allows, but at least 1."""
    max_bytes = max(1, usage.allowance_bytes())
    if max_bytes >= call.body.max_bytes:
        return call
    return with_body(call, replace(call.body, max_bytes=max_bytes))


def _record_bytes(answer: FetchResponse | ShareFetchResponse) -> int:
    if answer["error_code"]:
        return 0
    return sum(
        len(partition["records"] or b"")
        for topic in answer["responses"]
        for partition in topic["partitions"]
    )
