"""TLS channel that reconnects when its certificate files change."""

import asyncio
import contextvars
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Final

import grpc
import grpc.aio
import structlog

from aquifer_rpc.tls.credentials import client_credentials
from aquifer_rpc.tls.files import TlsFiles

logger = structlog.get_logger(__name__)

Make = Callable[[grpc.ChannelCredentials], grpc.aio.Channel]


@dataclass(slots=True, kw_only=True, eq=False)
class _Connection:
    """One of gRPC's channels, whose credentials are fixed, and the calls in progress on it."""

    channel: grpc.aio.Channel
    calls: int = 0
    retired: bool = False
    unused: asyncio.Event = field(default_factory=asyncio.Event)

    def begun(self) -> None:
        self.calls += 1

    def ended(self, _call: object = None) -> None:
        self.calls -= 1
        self.note_unused()

    def note_unused(self) -> None:
        if self.retired and not self.calls:
            self.unused.set()


class ReloadingChannel(grpc.aio.Channel):
    """A channel whose calls begin with the newest certificates.

    The files are checked when a call starts, at most once per interval. If they have changed, a new
    connection is made and the old one is *retired*: its calls in progress finish, and a task closes
    it after the last one.
    """

    def __init__(self, make: Make, files: TlsFiles) -> None:
        """Connects lazily.

        Args:
            make: creates a channel with the given credentials.
        """
        self._make = make
        self._files = files
        self._material = files.current()
        self._connection = self._new_connection()
        # The task that will close a retired connection -> that connection.
        self._retired: dict[asyncio.Task[None], _Connection] = {}
        self._closed = False

    def connection(self) -> _Connection:
        """Returns the connection for new calls, after replacing it if the TLS files have changed."""
        material = self._files.current()
        if material is not self._material and not self._closed:
            self._material = material
            former, self._connection = self._connection, self._new_connection()
            self._retire(former)
        return self._connection

    async def __aenter__(self) -> ReloadingChannel:
        return self

    async def __aexit__(self, exc_type: Any, exc_val: Any, exc_tb: Any) -> None:
        await self.close()

    async def close(self, grace: float | None = None) -> None:
        """Closes the current and the retired connections. Calls in progress fail after `grace`."""
        self._closed = True
        retired, self._retired = self._retired, {}
        # These tasks would wait for the calls to end, so the connections are closed here instead.
        for task in retired:
            task.cancel()
        if retired:
            await asyncio.wait(retired)
        connections = (self._connection, *retired.values())
        await asyncio.gather(*(connection.channel.close(grace) for connection in connections))

    def get_state(self, try_to_connect: bool = False) -> grpc.ChannelConnectivity:
        """State of the newest connection."""
        return self.connection().channel.get_state(try_to_connect)

    async def wait_for_state_change(self, last_observed_state: grpc.ChannelConnectivity) -> None:
        """Waits for the newest connection."""
        with self._using() as channel:
            await channel.wait_for_state_change(last_observed_state)

    async def channel_ready(self) -> None:
        """Waits until the newest connection is established; the caller must set a timeout."""
        with self._using() as channel:
            await channel.channel_ready()

    def unary_unary(self, *args: Any, **kwargs: Any) -> Any:
        return _Callable(self, "unary_unary", args, kwargs)

    def unary_stream(self, *args: Any, **kwargs: Any) -> Any:
        return _Callable(self, "unary_stream", args, kwargs)

    def stream_unary(self, *args: Any, **kwargs: Any) -> Any:
        return _Callable(self, "stream_unary", args, kwargs)

    def stream_stream(self, *args: Any, **kwargs: Any) -> Any:
        return _Callable(self, "stream_stream", args, kwargs)

    @contextmanager
    def _using(self) -> Iterator[grpc.aio.Channel]:
        connection = self.connection()
        connection.begun()
        try:
            yield connection.channel
        finally:
            connection.ended()

    def _new_connection(self) -> _Connection:
        return _Connection(channel=self._make(client_credentials(self._material)))

    def _retire(self, former: _Connection) -> None:
        former.retired = True
        former.note_unused()
        # Do not inherit the request id and span of the triggering call.
        task = asyncio.create_task(self._close_unused(former), context=contextvars.Context())
        self._retired[task] = former
        task.add_done_callback(self._on_retired_closed)

    async def _close_unused(self, former: _Connection) -> None:
        await former.unused.wait()
        await former.channel.close()

    def _on_retired_closed(self, task: asyncio.Task[None]) -> None:
        self._retired.pop(task, None)
        if not task.cancelled() and (error := task.exception()) is not None:
            logger.warning("connection_not_closed", error=str(error), exc_info=error)


class _Callable:
    """A method that uses the newest connection for each call."""

    def __init__(
        self, owner: ReloadingChannel, shape: str, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> None:
        """`shape` names the channel's factory, such as "unary_unary", which takes the arguments."""
        self._owner: Final = owner
        self._shape: Final = shape
        self._args: Final = args
        self._kwargs: Final = kwargs
        # The connection of the previous call, and gRPC's callable for the method on it.
        self._connection: _Connection | None = None
        self._inner: Any = None

    def __call__(self, *request: Any, **options: Any) -> Any:
        """Starts a call on the newest connection, which stays open until the call has ended."""
        connection = self._owner.connection()
        if connection is not self._connection:
            self._inner = getattr(connection.channel, self._shape)(*self._args, **self._kwargs)
            self._connection = connection
        call = self._inner(*request, **options)
        connection.begun()
        call.add_done_callback(connection.ended)
        return call
