"""The connection to one service, with per-call deadlines and errors that name the service."""

from collections.abc import AsyncGenerator, AsyncIterable, Sequence
from contextlib import aclosing
from enum import StrEnum

from aquifer_client.services.broker_log import BrokerLogClient
from aquifer_client.services.calls import CallOptions, Method, ServiceClient
from aquifer_client.services.health import HealthClient
from aquifer_client.services.manager import ManagerServiceClient
from aquifer_client.services.storage import StorageServiceClient
from aquifer_core.errors import AquiferError, ErrorReason, InternalError, PreconditionError
from aquifer_rpc.channel import Channel
from aquifer_rpc.errors import is_connect_failure, is_handshake_failure, is_unimplemented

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


class Peer(ServiceClient):
    """The client of one service at one or several addresses, or of a broker if it has no role.

    Subclasses combine it with a typed client, whose calls pass through the `send_` methods. Each
    call is noted in `changes`, which remembers whether the command may have changed anything. Each
    error keeps its class, but is reworded to name the service, its address and a remedy.
    """

    def __init__(
        self, role: Role | None, addresses: Sequence[str], channel: Channel, timeout_s: float
    ) -> None:
        super().__init__(channel)
        self.role = role
        self.name = role.value if role else "broker"
        self.address = ",".join(addresses)
        self.timeout_s = timeout_s
        self.changes = SentChanges()

    async def send_unary[Request, Response](
        self, method: Method[Request, Response], request: Request, options: CallOptions
    ) -> Response:
        """Sends a call, and notes in `changes` that it may have reached the service.

        A call without a deadline gets the default one. A call without retries has only one attempt,
        so it waits for a connection.
        """
        options = self._with_deadline(options)._replace(awaits_connection=not options.retry)
        try:
            response = await super().send_unary(method, request, options)
        except AquiferError as error:
            # The call may have reached the service, unless its only attempt failed to connect.
            if options.retry or not is_connect_failure(error):
                self.changes.note(method.path, request)
            raise self.located(error) from error
        self.changes.note(method.path, request)
        return response

    async def send_stream[Request, Response](
        self, method: Method[Request, Response], request: Request, options: CallOptions
    ) -> AsyncGenerator[Response]:
        self.changes.note(method.path, request)
        responses = super().send_stream(method, request, self._with_deadline(options))
        try:
            async with aclosing(responses):
                async for response in responses:
                    yield response
        except AquiferError as error:
            raise self.located(error) from error

    async def send_upload[Request, Response](
        self,
        method: Method[Request, Response],
        requests: AsyncIterable[Request],
        options: CallOptions,
    ) -> Response:
        """Sends a stream of requests, and returns the response.

        Only the first request is noted in `changes`, because it says whether the call is a dry run.
        """
        later = aiter(requests)
        first = await anext(later)

        async def every_request() -> AsyncGenerator[Request]:
            yield first
            async for request in later:
                yield request

        self.changes.note(method.path, first)
        try:
            return await super().send_upload(method, every_request(), self._with_deadline(options))
        except AquiferError as error:
            raise self.located(error) from error

    def health(self, timeout_s: float | None = None) -> HealthClient:
        """Returns a client for health checks of the server. Its errors do not name the service."""
        return HealthClient(self.channel, deadline_s=timeout_s or self.timeout_s)

    def located(self, error: AquiferError) -> AquiferError:
        """Returns a copy of an error whose text names the service, its address and a remedy.

        An unimplemented RPC becomes an `UnservedCallError`.
        """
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

    def _with_deadline(self, options: CallOptions) -> CallOptions:
        return options._replace(deadline_s=options.deadline_s or self.timeout_s)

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


class Storage(Peer, StorageServiceClient):
    """The storage service."""


class Manager(Peer, ManagerServiceClient):
    """One manager, or any of several."""


class Broker(Peer, BrokerLogClient):
    """The log service of a broker."""


def cause(error: AquiferError) -> str:
    """An error as one line; for a failed connection, only the operating system's message."""
    text = " ".join(error.message.split())
    if error.reason is not ErrorReason.PEER_UNAVAILABLE:
        return text
    return f"unreachable ({text.rsplit(': ', 1)[-1]})"
