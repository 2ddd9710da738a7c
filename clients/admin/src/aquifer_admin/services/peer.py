"""The connection to one service, with per-call deadlines and errors that name the service."""

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from enum import StrEnum
from typing import Any

import grpc.aio
from aquifer_core.errors import AquiferError, ErrorReason, InternalError, PreconditionError
from aquifer_rpc.channel import Channel
from aquifer_rpc.client.calls import call_stream, call_unary
from aquifer_rpc.errors import is_connect_failure, is_handshake_failure, is_unimplemented
from grpc_health.v1 import health_pb2, health_pb2_grpc

from aquifer_admin.services.sent_changes import SentChanges


class Role(StrEnum):
    """An Aquifer service."""

    METADATA = "metadata"
    MANAGER = "manager"
    STORAGE = "storage"

    @property
    def option(self) -> str:
        """Command line option with its addresses."""
        return f"--{self.value}"

    @property
    def variable(self) -> str:
        """Environment variable with its addresses."""
        return f"AQUIFER_ADMIN_{self.name}"


class UnservedCallError(InternalError):
    """The server at a peer's address does not have the RPC."""


class Peer:
    """One service behind one or several addresses, or a broker's log service when it has no role."""

    def __init__(
        self, role: Role | None, addresses: Sequence[str], channel: Channel, timeout_s: float
    ) -> None:
        self.role = role
        self.name = role.value if role else "broker"
        self.address = ",".join(addresses)
        self.channel: grpc.aio.Channel = channel
        self.connection = channel
        self.timeout_s = timeout_s
        self.changes = SentChanges()
        self._bind()

    def _bind(self) -> None:
        """A typed client declares its calls here."""

    async def ask[Req, Res](
        self,
        method: grpc.aio.UnaryUnaryMultiCallable[Req, Res],
        request: Req,
        *,
        timeout_s: float | None = None,
        once: bool = False,
    ) -> Res:
        """Calls a unary RPC.

        Args:
            timeout_s: the deadline; None uses the default.
            once: never retry: a retry would only report the effect of the first attempt.

        Raises:
            AquiferError: of the same class as the service's own, with the service and its address in the text.
        """
        try:
            if once:
                await self.connection.until_connected()
            response = await call_unary(
                method, request, deadline_s=timeout_s or self.timeout_s, retry=not once
            )
        except AquiferError as error:
            # Of a retried call, an earlier attempt may have got through.
            if not (once and is_connect_failure(error)):
                self.note_call(method, request)
            raise self.located(error) from error
        self.note_call(method, request)
        return response

    async def read[Req, Res](
        self,
        method: grpc.aio.UnaryStreamMultiCallable[Req, Res],
        request: Req,
        *,
        timeout_s: float | None = None,
    ) -> AsyncGenerator[Res]:
        """Calls a server-streaming RPC; the deadline holds for the whole stream.

        Raises:
            AquiferError: as `ask`.
        """
        deadline_s = timeout_s or self.timeout_s
        self.note_call(method, request)
        try:
            async with aclosing(call_stream(method, request, deadline_s=deadline_s)) as messages:
                async for message in messages:
                    yield message
        except AquiferError as error:
            raise self.located(error) from error

    async def is_serving(self, service: str = "", timeout_s: float | None = None) -> bool:
        """Checks the health of the server, or of one of its services, without a retry.

        Raises:
            AquiferError: it is unreachable. The text does not name the service.
        """
        stub: Any = health_pb2_grpc.HealthStub(self.channel)
        request = health_pb2.HealthCheckRequest(service=service)
        response = await call_unary(
            stub.Check, request, deadline_s=timeout_s or self.timeout_s, retry=False
        )
        return bool(response.status == health_pb2.HealthCheckResponse.SERVING)

    def note_call(self, method: Any, request: Any) -> None:
        """Notes a call that may have reached the service, so that errors can say that it may have changed something."""
        self.changes.note(method.name, request)

    def located(self, error: AquiferError) -> AquiferError:
        """The same error with service, address and remedy in its text."""
        where, text = f"{self.name} at {self.address}", cause(error)
        if is_unimplemented(error):
            option = f" ({self.role.option} or {self.role.variable})" if self.role else ""
            return UnservedCallError(
                f"{where}: it does not serve this call; check that the address{option}"
                " is not that of another kind of service, or finish the upgrade"
            )
        remedy = self._remedies().get(error.reason)
        if error.reason is ErrorReason.NOT_READY and isinstance(error, PreconditionError):
            remedy = None  # The service runs, and has said what stands in the way.
        if is_handshake_failure(error):
            remedy = "if it is running, check --tls-ca, --tls-certificate and --tls-key"
        return type(error)(
            "; ".join(filter(None, (f"{where}: {text}", remedy, self.changes.caveat(error)))),
            reason=error.reason,
            metadata=error.metadata,
            retry_after_ms=error.retry_after_ms,
        )

    def _remedies(self) -> dict[ErrorReason, str]:
        role = self.role
        place = f", or set its address with {role.option} or {role.variable}" if role else ""
        return {
            ErrorReason.PEER_UNAVAILABLE: f"start it{place}",
            ErrorReason.DEADLINE_EXCEEDED: "if `aquifer status` names no outage, increase --timeout",
            ErrorReason.NOT_READY: "it is starting or stopping; see `aquifer status`",
            ErrorReason.CONCURRENT_UPDATE: "a concurrent change interfered; run the command again",
            ErrorReason.UNAUTHENTICATED: "check --token-file or --tls-certificate",
            ErrorReason.INTERNAL: "see its log for details",
        }


def cause(error: AquiferError) -> str:
    """An error as one line; for a failed connection, only the operating system's message."""
    text = " ".join(error.message.split())
    if error.reason is not ErrorReason.PEER_UNAVAILABLE:
        return text
    return f"unreachable ({text.rsplit(': ', 1)[-1]})"
