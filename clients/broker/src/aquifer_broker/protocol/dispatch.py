"""Dispatches request frames to handlers by API key.

An *element* is an item of any array in a message, and a *long* message has more than
`_QUICK_ELEMENTS` of them. Requests that need much of the event loop's time must be *admitted* by
the `Pacer`, which lets only a few of them work at once. An *answer* is a handler's description of a
response, as nested dictionaries. A `Reply` is the encoded response.
"""

import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final

import structlog
from aquifer_core.bounds.requests import RESPONSE_BYTES, RESPONSE_ELEMENTS
from aquifer_core.concurrency.intake import Intake
from aquifer_core.errors import InvalidRequestError
from kio.schema.errors import ErrorCode

from aquifer_broker.protocol.budget import ResponseBudget
from aquifer_broker.protocol.client import MAX_PENDING_WEIGHT, Client, Deferred, Reply
from aquifer_broker.protocol.codec import (
    LongRequestError,
    Request,
    RequestTooLargeError,
    UnsupportedVersionError,
    decode,
    encode,
)
from aquifer_broker.protocol.messages.requests import ProduceRequest
from aquifer_broker.protocol.messages.responses import ApiVersionsResponse
from aquifer_broker.protocol.pacing import AbandonedRequestError, Pace, Pacer
from aquifer_broker.protocol.refusals import refusal
from aquifer_broker.protocol.repeats import without_repeats
from aquifer_broker.protocol.request_log import record_request
from aquifer_broker.protocol.versions import SUPPORTED, ApiKey

logger = structlog.get_logger(__name__)

_QUICK_ELEMENTS: Final = 1_000
"""A request or response with more elements than this is decoded or encoded in a thread."""
_ELEMENT_S: Final = 25e-6
"""For each of its elements, a long request stays admitted this long while its handler waits."""
_SMALL_RESPONSE_BYTES: Final = 64 * 1024
_REFUSAL_LOG_INTERVAL_S: Final = 10.0
_FETCHES: Final = frozenset({ApiKey.FETCH, ApiKey.SHARE_FETCH})
_RECORD_APIS: Final = _FETCHES | {ApiKey.PRODUCE}
_LISTINGS: Final = frozenset(
    api for api in ApiKey if "DESCRIBE" in api.name or api.name.startswith("LIST_")
) - {ApiKey.LIST_OFFSETS}
"""The APIs in which a short request can have a long answer. None is urgent, so their requests always
wait to be admitted, like long requests."""
_READ_ONLY: Final = _LISTINGS | {ApiKey.METADATA}

_ARRAYS: Final = (list, tuple)

_Header = tuple[ApiKey, int, int]
"""API, version and correlation id."""


@dataclass(frozen=True, slots=True)
class Call[Body = object]:
    """A request and its client. A handler that selects topics itself must apply `allows_topic`, if set.

    A handler that spends more than a few microseconds on each element of a request pauses through `pace`.
    """

    request: Request[Body]
    client: Client
    allows_topic: Callable[[str], bool] | None = None
    pace: Pace = field(default_factory=Pace.alone)

    @property
    def body(self) -> Body:
        return self.request.body

    @property
    def version(self) -> int:
        return self.request.api_version


def with_body[Body](call: Call[Body], body: Body) -> Call[Body]:
    """Returns the same call with a changed request."""
    return replace(call, request=replace(call.request, body=body))


type Handler[Body, Response] = Callable[[Call[Body]], Awaitable[Response]]
"""Answers the requests of one API. It must not raise for anything that has an error code."""

type AnyHandler = Handler[Any, Any]
"""A handler in a table by API key. `Api.served_by` has checked that its types are those of the API."""


class Api[Body, Response]:
    """An API key with the types of its messages. `messages.apis` has one for each API.

    A table by API key cannot have a type for each entry. So each entry is made by a function that
    takes an `Api`, and mypy checks the entry there.
    """

    _invariant: Callable[[Body, Response], tuple[Body, Response]]
    """Never set. It makes mypy demand exactly these types."""

    def __init__(self, key: ApiKey) -> None:
        self.key = key

    def served_by(self, handler: Handler[Body, Response]) -> tuple[ApiKey, AnyHandler]:
        """Returns the entry for a table of handlers."""
        return self.key, handler


class Dispatcher:
    """Implements `protocol.server.Dispatch` over one handler per supported API.

    `_intake` limits how many requests start in one iteration of the event loop, and `_pacer` shares
    the loop among the requests that have started. `response_budget` counts the bytes of responses
    that clients have not read yet.
    """

    def __init__(
        self, handlers: Mapping[ApiKey, AnyHandler], *, response_budget: ResponseBudget
    ) -> None:
        """Takes exactly one handler for each API of the version table.

        Raises:
            ValueError: a handler is missing, so that something would be advertised that is not implemented.
        """
        if missing := SUPPORTED.keys() ^ handlers.keys():
            raise ValueError(f"no handler, or no versions, for {sorted(missing)}")
        self._handlers = dict(handlers)
        self._response_budget = response_budget
        self._intake = Intake()
        self._pacer = Pacer()
        self._next_log_s = 0.0

    async def __call__(self, frame: memoryview, client: Client) -> Reply | Deferred[Reply] | None:
        """Decodes a request, calls its handler and encodes the response.

        Returns None if no response is to be sent, and a `Deferred` if the response will be ready
        later. A connection may use the event loop for a short *time slice*. If the request has used
        up that slice, this call lets other connections run before it returns.
        """
        pace = Pace(self._pacer, client)
        if not (client.is_broker or self._intake.is_open):
            await self._intake.wait(pace.sender)
        self._pacer.start_slice(client)
        try:
            reply = await self._serve(frame, pace)
        except UnsupportedVersionError as error:
            # As in Kafka, only ApiVersions is answered. Any other API closes the connection.
            if error.api_key is not ApiKey.API_VERSIONS:
                raise
            reply = Reply(
                encode(error.api_key, 0, error.correlation_id, _unsupported_api_versions())
            )
        except RequestTooLargeError as error:
            header = (error.api_key, error.api_version, error.correlation_id)
            reply = self._refuse(header, client, error, has_no_effect=True)
        except AbandonedRequestError:
            reply = None
        if self._pacer.is_spent(client):
            await self._pacer.turn(pace, admit=False)
        return reply

    async def _serve(self, frame: memoryview, pace: Pace) -> Reply | Deferred[Reply] | None:
        """Decodes and handles a request. Returns its reply, a deferred reply, or None for no response.

        If the client hung up some time ago, its queued requests are dropped, because serving them
        would only prolong an overload. Produce with acks=0 is still served, because its producer
        will not send it again.
        """
        request = _quickly_decoded(frame)
        if request is None:
            request = await pace.in_thread(partial(_decoded, frame))
        api_key = request.api_key
        if pace.client.is_abandoned and not _expects_no_response(request):
            pace.client.dropped_requests += 1
            return None
        pace.client.dropped_requests = 0
        if api_key in _READ_ONLY:
            pace.is_read_only = True  # The work may be abandoned if the client leaves.
            if api_key in _LISTINGS:
                # Even a short Describe or List request can have a long answer, so admit it first.
                await pace.turn()
        started_s = time.perf_counter()
        handling = self._handlers[api_key](Call(request, pace.client, None, pace))
        if request.elements > _QUICK_ELEMENTS and api_key not in _FETCHES:
            # A long request takes much memory even while its handler waits. For a time that grows
            # with its size, it therefore still counts among the few that may work at once.
            handling = self._pacer.keeping_admission(pace, handling, request.elements * _ELEMENT_S)
        answer = await handling
        # Only the header is kept: the request's records must not stay in memory.
        header = (api_key, request.api_version, request.correlation_id)
        if not isinstance(answer, Deferred):
            record_request(header, pace.client, started_s)
            return None if answer is None else await self._reply(header, pace, answer, len(frame))
        if not pace.is_admitted:
            # A short request's deferred answer is encoded directly, without thread or budget.
            return answer.then(partial(_completed, header, pace.client, started_s))
        complete = partial(self._complete_long, header, pace, started_s, answer)
        # A connection starts no request while its pending responses weigh `MAX_PENDING_WEIGHT`.
        # This weight therefore allows it four pending long requests.
        return Deferred(complete, MAX_PENDING_WEIGHT // 4)

    async def _complete_long(
        self, header: _Header, pace: Pace, started_s: float, deferred: Deferred[Any]
    ) -> Reply:
        """Waits for the deferred answer to an admitted request, and encodes it."""
        answer = await deferred.complete()
        record_request(header, pace.client, started_s)
        return await self._reply(header, pace, answer)

    async def _reply(
        self, header: _Header, pace: Pace, answer: Mapping[str, Any], request_bytes: int = 0
    ) -> Reply:
        """Encodes an answer, in a thread if it is long, and charges it to the response budget.

        If the response exceeds a limit or the budget, the request is refused instead.
        """
        api_key, _, _ = header
        # A short produce or fetch request is taken to have a short answer, which saves the count.
        may_be_long = pace.is_admitted or api_key not in _RECORD_APIS
        try:
            if may_be_long and _elements_left(answer, _QUICK_ELEMENTS) < 0:
                buffers = await self._encode_long(header, pace, answer)
            else:
                buffers = encode(*header, answer, None if api_key in _FETCHES else RESPONSE_BYTES)
            return self._budgeted_reply(api_key, pace, buffers, request_bytes)
        except AbandonedRequestError:
            raise  # It is an `InvalidRequestError` too, but its client has left and needs no reply.
        except InvalidRequestError as error:
            return self._refuse(header, pace.client, error, has_no_effect=api_key in _READ_ONLY)

    def _budgeted_reply(
        self,
        api_key: ApiKey,
        pace: Pace,
        buffers: list[bytes | bytearray | memoryview],
        request_bytes: int,
    ) -> Reply:
        """Returns a reply whose bytes count toward the response budget until it is sent.

        Replies to brokers, and small replies other than fetches, are not counted. `hold` counts the
        whole reply and never fails. If the part that is not records is large, `claim` also checks
        that part against the sender's share of the budget, and may fail.

        Raises:
            InvalidRequestError: The sender's share, or the whole budget, has no room for that
                claim.
        """
        client, budget = pace.client, self._response_budget
        size_bytes = sum(map(len, buffers))
        if client.is_broker or (size_bytes <= _SMALL_RESPONSE_BYTES and api_key not in _FETCHES):
            return Reply(buffers)
        # Estimate the part that is not records. For a fetch, it is at most about three times
        # as large as the request. A fetch session can add more, but sessions have their own limit.
        non_record_bytes = min(size_bytes, 3 * request_bytes) if api_key in _FETCHES else size_bytes
        if non_record_bytes <= _SMALL_RESPONSE_BYTES:
            budget.hold(size_bytes)
            return Reply(buffers, partial(budget.release, size_bytes))
        sender = pace.sender
        budget.claim(sender, non_record_bytes)
        budget.hold(size_bytes)

        def sent() -> None:
            budget.unclaim(sender, non_record_bytes)
            budget.release(size_bytes)

        return Reply(buffers, sent)

    async def _encode_long(
        self, header: _Header, pace: Pace, answer: Mapping[str, Any]
    ) -> list[bytes | bytearray | memoryview]:
        """Encodes a long answer in a thread. Fetch responses are exempt from the size limits."""
        api_key, _, _ = header
        if api_key not in _FETCHES:
            return await pace.in_thread(partial(_encode_within_limits, header, answer))
        # The records stay in the budget while the fetch waits for the thread.
        partitions = (
            partition for topic in answer["responses"] for partition in topic["partitions"]
        )
        records_bytes = sum(len(partition.get("records") or b"") for partition in partitions)
        self._response_budget.hold(records_bytes)
        try:
            return await pace.in_thread(partial(encode, *header, answer))
        finally:
            self._response_budget.release(records_bytes)

    def _refuse(
        self, header: _Header, client: Client, error: InvalidRequestError, *, has_no_effect: bool
    ) -> Reply:
        """Returns the response that refuses a request, and logs the refusal at a limited rate.

        In two cases it raises `error` instead, which closes the connection:

        - `has_no_effect` is false. A refusal would mislead, as the request may have taken effect.
        - The API has no response that can carry a refusal.
        """
        api_key, version, _ = header
        if (now_s := time.monotonic()) >= self._next_log_s:
            self._next_log_s = now_s + _REFUSAL_LOG_INTERVAL_S
            logger.warning(
                "request_refused",
                api=api_key.name,
                principal=client.principal,
                client=client.host,
                error=error.message,
            )
        answer = refusal(api_key, version, error.message) if has_no_effect else None
        if answer is None:
            raise error
        return Reply(encode(*header, answer))


def _decoded(frame: memoryview, quick_elements: int | None = None) -> Request:
    return without_repeats(decode(frame, quick_elements))


def _quickly_decoded(frame: memoryview) -> Request | None:
    """Returns the decoded request, or None if it is too long to decode on the event loop."""
    try:
        return _decoded(frame, _QUICK_ELEMENTS)
    except LongRequestError:
        return None


def _expects_no_response(request: Request) -> bool:
    return isinstance(request.body, ProduceRequest) and request.body.acks == 0


def _completed(
    header: _Header, client: Client, started_s: float, answer: Mapping[str, Any]
) -> Reply:
    record_request(header, client, started_s)
    return Reply(encode(*header, answer))


def _encode_within_limits(
    header: _Header, answer: Mapping[str, Any]
) -> list[bytes | bytearray | memoryview]:
    """Encodes an answer. Raises `InvalidRequestError` if it has too many elements or bytes."""
    RESPONSE_ELEMENTS.check(RESPONSE_ELEMENTS.most - _elements_left(answer, RESPONSE_ELEMENTS.most))
    return encode(*header, answer, RESPONSE_BYTES)


def _elements_left(answer: Mapping[str, Any], room: int) -> int:
    """Returns `room` minus the number of items in an answer's arrays, including nested arrays.

    Counting stops early once the result is negative, so a negative result only means "too many".
    """
    for value in answer.values():
        if isinstance(value, dict):
            room = _elements_left(value, room)
        elif isinstance(value, _ARRAYS) and value:
            room -= len(value)
            if isinstance(value[0], dict):
                for item in value:
                    if room < 0:
                        return room
                    room = _elements_left(item, room)
    return room


def _unsupported_api_versions() -> ApiVersionsResponse:
    """Returns the answer to an ApiVersions request of an unsupported version.

    It is sent as version 0, and lists the supported versions of ApiVersions itself, so that the
    client can ask again (KIP-511).
    """
    supported = SUPPORTED[ApiKey.API_VERSIONS]
    return {
        "error_code": ErrorCode.unsupported_version,
        "api_keys": [
            {
                "api_key": ApiKey.API_VERSIONS,
                "min_version": supported.lowest,
                "max_version": supported.highest,
            }
        ],
    }
