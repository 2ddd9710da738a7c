"""The part of `grpc.aio` that `aquifer_rpc` uses. Messages are really encoded and decoded."""

import asyncio
import contextvars
from functools import partial
from types import SimpleNamespace

import grpc
import grpc.aio
from grpc import StatusCode
from grpc.aio import EOF

from simulation.machine import network
from simulation.machine.world import Pipe, world

_GONE = "Socket closed"
_NO_PING = "ping timeout"
_REFUSED = "failed to connect to all addresses; last error: Connection refused"
_NO_ANSWER = "failed to connect to all addresses; last error: connection attempt timed out"
_REDIAL_S = 0.5


class _Server:
    def __init__(self, handlers, options=(), **_limits):
        self.process, self.options = world.running, dict(options)
        self.handlers = handlers
        self.is_serving = False
        self.calls = {}

    def add_insecure_port(self, listen):
        return network.bind(self, int(listen.rpartition(":")[2]))[1]

    def arrive(self, end):
        """Takes a plain TCP connection, by which `aquifer status` tests the port."""
        end.close()

    async def start(self):
        self.is_serving = True

    async def stop(self, grace_s):
        self.is_serving = False
        network.unbind(self)
        if self.calls and grace_s:
            await asyncio.wait(list(self.calls.values()), timeout=grace_s)
        for context in list(self.calls):
            context.finish(StatusCode.UNAVAILABLE, "Cancelling all calls")
            context.cancel()


class _Context:
    """The server's side of a call."""

    def __init__(self, server, call):
        self._server, self._call = server, call
        self._pipe = Pipe(server.process, call.process, call.connection)
        self._requests = asyncio.Queue()
        self._trailers, self._code, self._task = (), None, None
        server.process.resources[self] = partial(self.finish, StatusCode.UNAVAILABLE, _GONE)
        if server.process.is_dead:  # A cut has hidden that from the caller.
            self.finish(StatusCode.UNAVAILABLE, _GONE)

    def begin(self):
        if not self._server.is_serving:
            self.finish(StatusCode.UNAVAILABLE, _GONE)
            return
        self._task = self._server.process.create_task(self._serve(), context=contextvars.Context())
        self._server.calls[self] = self._task
        self._task.add_done_callback(self._ended)

    def _ended(self, _task):
        del self._server.calls[self]
        self.finish(StatusCode.CANCELLED, "Cancelled")

    async def _serve(self):
        details = SimpleNamespace(method=self._call.method, invocation_metadata=self._call.headers)
        handler = self._handler = self._server.handlers[0].service(details)
        if handler is None:
            self.finish(StatusCode.UNIMPLEMENTED, "Method not found!")
            return
        serve = handler.unary_unary or handler.unary_stream
        serve = serve or handler.stream_unary or handler.stream_stream
        try:
            answer = await serve(self if handler.request_streaming else await self.read(), self)
        except grpc.aio.AbortError:
            return
        if not handler.response_streaming:
            await self.write(answer)
        self.finish(StatusCode.OK, "")

    def receive(self, wire):
        self._requests.put_nowait(wire)

    def cancel(self):
        if self._task:
            self._task.cancel()

    def drop(self, connection):
        """Ends the call if it is on a connection that the server has given up."""
        if self._call.connection is connection:
            self.finish(StatusCode.UNAVAILABLE, _GONE)
            self.cancel()

    def finish(self, code, details):
        if self._code is None:
            self._code = code
            del self._server.process.resources[self]
            world.record(f"status {self._call.method} {code.name}")
            self._pipe.send(self._call.answer, self._call.end, code, details, self._trailers)

    async def read(self):
        wire = await self._requests.get()
        return EOF if wire is EOF else self._handler.request_deserializer(wire)

    async def __aiter__(self):
        while (request := await self.read()) is not EOF:
            yield request

    async def write(self, message):
        wire = self._handler.response_serializer(message)
        world.record("response", wire)
        self._pipe.send(self._call.answer, self._call.responses.put_nowait, wire)
        if self._handler.response_streaming:
            await asyncio.sleep(0)

    async def abort(self, code, details="", trailing_metadata=()):
        self._trailers = trailing_metadata or self._trailers
        self.finish(code, details)
        raise grpc.aio.AbortError(details)

    def set_trailing_metadata(self, trailers):
        self._trailers = tuple(trailers)

    def invocation_metadata(self):
        return self._call.headers

    def peer(self):
        return f"ipv4:{self._call.process.host}:1"

    def code(self):
        return self._code

    def time_remaining(self):
        ends_s = self._call.ends_s
        return None if ends_s is None else max(0.0, ends_s - world.now_s)


class _Call:
    """The client's side of a call of any shape."""

    def __init__(self, channel, method, encode, decode, *request, timeout=None, metadata=()):
        self.process, self.method, self.headers = channel.process, method, tuple(metadata)
        self.ends_s = None if timeout is None else world.now_s + timeout
        self.responses = asyncio.Queue()
        self._channel, self._encode, self._decode = channel, encode, decode
        self._status = self._timer = self._context = self.connection = None
        self._callbacks, self._request, self._has_dialed = [], request, asyncio.Event()
        channel.calls[self] = self.process.resources[self] = self.cancel
        world.record(f"call {self.process.name} {method}")
        if timeout is not None:
            self._timer = self.process.call_at(self.ends_s, self._expire)
        self.dial()

    def dial(self):
        """Begins the call on the channel's connection, or fails it, unless the channel is still connecting."""
        if self._status is not None:
            return
        self.connection = self._channel.connect()
        if self.method.rpartition("/")[2] in world.failing_methods:
            self.process.call_later(world.latency_s(), self.end, StatusCode.UNAVAILABLE, _GONE)
        elif self.connection:
            self._begin(self.connection.server)
        elif failure := self._channel.failure():
            self.process.call_later(world.latency_s(), self.end, StatusCode.UNAVAILABLE, failure)
        else:
            self.process.call_later(_REDIAL_S, self.dial)

    def _begin(self, server):
        self._has_dialed.set()
        self._context = _Context(server, self)
        self._pipe = Pipe(self.process, server.process, self.connection)
        self._instead_of_answer = self.process.calling(self.method)
        self._pipe.send(self._context.begin)
        for message in self._request:
            self._send(message)

    def _send(self, message):
        wire = self._encode(message) if self._encode else message
        world.record("request", wire)
        world.calls[self.connection.hosts] += not self.method.startswith("/grpc.health")
        self._pipe.send(self._context.receive, wire)

    def answer(self, take, *parts):
        if self._status is None and self._instead_of_answer:
            self._instead_of_answer()
            self._give_up(StatusCode.UNAVAILABLE, _GONE)
        elif self._status is None:
            take(*parts)

    def _expire(self):
        self._give_up(StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")

    def cancel(self):
        self._give_up(None, "Locally cancelled by application!")

    def _give_up(self, code, details):
        if self._status is None and self._context is not None:
            self._pipe.send(self._context.cancel)
        self.end(code, details)

    def end(self, code, details, trailers=()):
        """Sets the status; a code of None is a local cancellation."""
        if self._status is not None:
            return
        self._status = code, details, grpc.aio.Metadata(*trailers)
        del self._channel.calls[self], self.process.resources[self]
        if self.process.is_dead:
            return
        if self._timer:
            self._timer.cancel()
        self._has_dialed.set()
        self.responses.put_nowait(EOF)
        for callback in self._callbacks:
            callback(self)

    async def read(self):
        try:
            wire = await self.responses.get()
        except asyncio.CancelledError:
            self.cancel()
            raise
        if wire is not EOF:
            return self._decode(wire) if self._decode else wire
        self.responses.put_nowait(EOF)
        code, details, trailers = self._status
        if code is None:
            raise asyncio.CancelledError
        if code is not StatusCode.OK:
            raise grpc.aio.AioRpcError(code, grpc.aio.Metadata(), trailers, details, "")
        return EOF

    async def _only_response(self):
        response = await self.read()
        await self.read()
        return response

    def __await__(self):
        return self._only_response().__await__()

    async def wait_for_connection(self):
        await self._has_dialed.wait()
        if self._context is None:
            await self.read()

    async def write(self, message):
        await self._has_dialed.wait()
        if self._status is not None or self._context is None:
            raise asyncio.InvalidStateError("RPC already finished.")
        self._send(message)
        await asyncio.sleep(0)

    async def done_writing(self):
        await self._has_dialed.wait()
        if self._status is None and self._context is not None:
            self._pipe.send(self._context.receive, EOF)

    def done(self):
        return self._status is not None

    def add_done_callback(self, callback):
        if self._status is None:
            self._callbacks.append(callback)
        else:
            callback(self)

    async def code(self):
        return self._status[0] or StatusCode.CANCELLED

    async def details(self):
        return self._status[1]

    async def trailing_metadata(self):
        return self._status[2]

    async def debug_error_string(self):
        return ""


class _Connection:
    """A channel's connection. Each end gives it up when a cut outlasts its own keepalive."""

    def __init__(self, channel, server):
        self._channel, self.server = channel, server
        self.hosts = world.connections[self] = channel.process.host, server.process.host

    def fall_silent(self):
        for end, give_up in ((self._channel, self._fail_calls), (self.server, self._end_handlers)):
            wait_ms = sum(end.options[f"grpc.keepalive_{each}_ms"] for each in ("time", "timeout"))
            world.unless_healed(wait_ms / 1000, give_up, end.process)

    def _fail_calls(self):
        self.close()
        for call in [each for each in self._channel.calls if each.connection is self]:
            call._give_up(StatusCode.UNAVAILABLE, _NO_PING)

    def _end_handlers(self):
        for context in list(self.server.calls):
            context.drop(self)

    def close(self):
        world.connections.pop(self, None)

    @property
    def seems_open(self):
        server = self.server
        is_there = server.is_serving and not server.process.is_dead
        return self in world.connections and (is_there or self.hosts[::-1] in world.cuts)


class _Channel:
    """A channel with one connection, to the first address of its target that accepts it."""

    def __init__(self, target, options=()):
        host, _, port = target.rpartition(":")
        self.process, self.options = world.running, dict(options)
        self.calls = {}
        self._hosts, self._port = world.names.get(host, [host]), int(port)
        self._connection = self._dialing_s = None

    def connect(self):
        """Returns the connection, or None if none can be made now."""
        if self.process.is_isolated:
            return None
        if self._connection and not self._connection.seems_open:
            self._connection.close()
            self._connection = None
        for host in () if self._connection else self._hosts:
            server = world.listeners.get((host, self._port))
            if server and server.is_serving and not world.is_cut(self.process.host, host):
                self._connection, self._dialing_s = _Connection(self, server), None
                break
        return self._connection

    def failure(self):
        """Says why there is no connection, or returns None while the first attempt has time left.

        Later calls fail at once.
        """
        if not any(world.is_cut(self.process.host, each) for each in self._hosts):
            return _REFUSED
        self._dialing_s = self._dialing_s or world.now_s
        timeout_s = self.options["grpc.min_reconnect_backoff_ms"] / 1000
        return _NO_ANSWER if world.now_s - self._dialing_s >= timeout_s else None

    def _method(self, method, request_serializer=None, response_deserializer=None, **_options):
        return partial(_Call, self, method, request_serializer, response_deserializer)

    unary_unary = unary_stream = stream_unary = stream_stream = _method

    async def channel_ready(self):
        while self.connect() is None:
            await asyncio.sleep(0.1)

    async def close(self, grace=None):
        if self._connection:
            self._connection.close()
        for call in list(self.calls):
            call.cancel()


def install():
    grpc.aio.server = _Server
    grpc.aio.insecure_channel = _Channel
