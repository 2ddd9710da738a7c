"""Serves the request kinds of `peers.messages`."""

from collections.abc import Awaitable, Callable
from typing import Final

from aquifer_core.bounds.services import PEER_REQUEST
from aquifer_rpc.auth.audit import audit
from kio.schema.errors import ErrorCode
from opentelemetry import propagate, trace

from aquifer_broker.peers.identity import PeerIdentity
from aquifer_broker.peers.messages import FIRST_KIND, REQUEST_HEADER, RESPONSE_HEADER, RequestKind
from aquifer_broker.protocol.client import Client, Deferred, Reply
from aquifer_broker.protocol.codec import MalformedRequestError

_TRACER: Final = trace.get_tracer("aquifer_broker")

PeerHandler = Callable[[int, memoryview], Awaitable[bytes | Deferred[bytes]]]
"""Takes the sender's broker id and the payload. An exception closes the connection."""


class PeerDispatcher:
    """Authenticates the sender and calls the handler of the request's kind."""

    def __init__(self, identity: PeerIdentity) -> None:
        self._identity = identity
        self._handlers: dict[int, PeerHandler] = {}

    def register(self, kind: RequestKind, handler: PeerHandler) -> None:
        """Sets the handler of a kind."""
        self._handlers[kind] = handler

    @staticmethod
    def handles(frame: memoryview) -> bool:
        """Whether a frame is an inter-broker request rather than one of the Kafka protocol."""
        return len(frame) >= REQUEST_HEADER.size and frame[0] == FIRST_KIND >> 8

    async def __call__(self, frame: memoryview, client: Client) -> Reply | Deferred[Reply]:
        """Checks that a request comes from a registered broker, and returns its handler's reply.

        An unknown kind or header version is answered with UNSUPPORTED_VERSION.

        Raises:
            MalformedRequestError: The sender is not a registered broker, or the request is too
                large.
        """
        kind, version, correlation_id, id_bytes, trace_bytes = REQUEST_HEADER.unpack_from(frame)
        # The client id, the traceparent and the payload follow the header.
        rest = frame[REQUEST_HEADER.size :]
        sender = await self._identity.awaited_sender(
            client, str(rest[:id_bytes], "ascii", "replace")
        )
        if sender is None:
            audit(
                principal=client.principal or "",
                action="InterBrokerRequest",
                allowed=False,
                listener=client.listener,
                client=client.host,
            )
            raise MalformedRequestError(f"api key {kind} is reserved for registered brokers")
        if len(frame) > PEER_REQUEST.most:
            raise MalformedRequestError(PEER_REQUEST.refusal(len(frame)).message)
        handler = self._handlers.get(kind)
        if handler is None or version != 0:
            return _reply(correlation_id, b"", ErrorCode.unsupported_version)
        traceparent = str(rest[id_bytes : id_bytes + trace_bytes], "ascii", "replace")
        with _TRACER.start_as_current_span(
            f"broker/{RequestKind(kind).name}",
            context=propagate.extract({"traceparent": traceparent}),
            kind=trace.SpanKind.SERVER,
        ):
            result = await handler(sender, rest[id_bytes + trace_bytes :])
        if isinstance(result, Deferred):
            return result.then(lambda payload: _reply(correlation_id, payload))
        return _reply(correlation_id, result)


def _reply(correlation_id: int, payload: bytes, error: ErrorCode = ErrorCode.none) -> Reply:
    size = (RESPONSE_HEADER.size + len(payload)).to_bytes(4, "big")
    return Reply([size + RESPONSE_HEADER.pack(correlation_id, error) + payload])
