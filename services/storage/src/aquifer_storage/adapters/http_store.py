"""Requests to a store over HTTP: threads, limits, retries, hedging and streaming reads.

A request needs a *permit* of its operation's adaptive concurrency limit, and a connection. A read
whose response is late is *hedged*: it is sent again, and the first response is used.
"""

import asyncio
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Callable, Collection, Sequence
from contextlib import ExitStack, aclosing, suppress
from functools import partial
from typing import NamedTuple, Protocol

from aquifer_core.errors import RemoteResourceNotFoundError, RemoteStorageUnavailableError
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.ports import Clock
from aquifer_core.runtime.clock import SystemClock
from urllib3 import BaseHTTPResponse

from aquifer_storage.adapters.request_record import RequestRecord, RequestTotals
from aquifer_storage.adapters.s3.client import read_piece, release
from aquifer_storage.adapters.s3.errors import PastEndError, PreconditionFailedByStoreError
from aquifer_storage.adapters.s3.hedging import Hedger, ResponseTimer
from aquifer_storage.adapters.s3.retries import RequestLimits, Retries
from aquifer_storage.adapters.worker_threads import WorkerThreads
from aquifer_storage.domain.ports import Written
from aquifer_storage.domain.store_speed import StoreSpeed
from aquifer_storage.domain.write.stored_bytes import is_stored


class BlockingClient(Protocol):
    """Makes each request once, in the calling thread."""

    def get(self, key: str, position: int, length_bytes: int | None, timer: ResponseTimer) -> bytes:
        """Read a range; empty if it starts past the end."""

    def open(self, key: str, position: int, length_bytes: int | None) -> BaseHTTPResponse:
        """Begin to read a range; the response's connection must be released."""

    def remove(self, key: str) -> None: ...

    def remove_many(self, keys: Sequence[str]) -> Collection[str]:
        """Delete objects with one request; returns the keys that the store reports as gone."""

    def close(self) -> None: ...


class _OpenResponse(NamedTuple):
    body: BaseHTTPResponse
    record: RequestRecord
    resources: ExitStack


class HttpObjectStore[C: BlockingClient](ABC):
    """The part of `domain.ports.ObjectStore` that does not depend on the store's API.

    A request waits for its connection on the event loop, because a waiting thread could block the
    connection's holder. Streaming reads hold a connection at their reader's pace, so they get at
    most three quarters of the pool.
    """

    def __init__(
        self,
        name: str,
        client: C,
        *,
        connections: int,
        hedge_ratio: float,
        retry_timeout_s: float,
        clock: Clock | None,
    ) -> None:
        self._client = client
        self._clock = clock or SystemClock()
        self._retry_timeout_s = retry_timeout_s
        # One adaptive concurrency limit for each kind of operation.
        self._limits = RequestLimits(
            name, max_requests=connections, stall_timeout_s=retry_timeout_s, clock=self._clock
        )
        self._connections = asyncio.Semaphore(connections)
        # A streaming read takes this semaphore as well as `_connections`.
        self._read_connections = asyncio.Semaphore(max(1, connections * 3 // 4))
        self._threads = WorkerThreads(connections, name)
        self.speed = StoreSpeed(connections)  # The store's measured latency and throughput.
        self._hedger = Hedger(self.speed.latency_s, hedge_ratio)
        self.totals = RequestTotals(name)

    async def get(self, key: str, position: int = 0, length_bytes: int | None = None) -> bytes:
        if length_bytes == 0:
            return b""
        return await self._hedger.run(
            lambda timer: self.request(
                "get_object", key, lambda client: client.get(key, position, length_bytes, timer)
            )
        )

    async def read(
        self, key: str, position: int, lengths_bytes: Sequence[int]
    ) -> AsyncGenerator[bytes]:
        """Yields adjacent ranges of the given lengths, which it reads with one request.

        If the request is interrupted, a new one resumes with the first range that was not yielded.
        Ranges past the object's end are empty.
        """
        retries = Retries(self._retry_timeout_s, self._clock)
        ranges_yielded = 0
        while ranges_yielded < len(lengths_bytes):
            credentials = self._credentials()
            start = position + sum(lengths_bytes[:ranges_yielded])
            ranges = self._read_once(key, start, lengths_bytes[ranges_yielded:], retries.attempt)
            try:
                async with aclosing(ranges):
                    async for data in ranges:
                        yield data
                        ranges_yielded += 1
            except PastEndError:
                for _ in lengths_bytes[ranges_yielded:]:
                    yield b""
                return
            except RemoteStorageUnavailableError as error:
                has_new_credentials = credentials is not self._credentials()
                await retries.pause(error, has_new_credentials=has_new_credentials)

    async def delete(self, keys: Sequence[str]) -> None:
        for key in keys:
            with suppress(RemoteResourceNotFoundError):
                await self.request("delete_object", key, lambda client: client.remove(key))  # noqa: B023

    async def delete_in_bulk(self, keys: Sequence[str]) -> Collection[str]:
        """Implements `domain.ports.BulkStore`."""
        return await self._attempt(
            "delete_objects", keys[0], lambda client: client.remove_many(keys)
        )

    @abstractmethod
    async def size_bytes(self, key: str) -> int | None:
        """Size of an object; None if it does not exist."""

    async def close(self) -> None:
        """Release threads and connections."""
        await self._limits.close()
        await self._hedger.close()
        self._threads.close()
        self._client.close()

    async def request[T](
        self, operation: str, key: str, call: Callable[[C], T], sent_bytes: int = 0
    ) -> T:
        """Make a request in a thread, with retries until the timeout."""
        retries = Retries(self._retry_timeout_s, self._clock)
        while True:
            credentials = self._credentials()
            try:
                return await self._attempt(operation, key, call, sent_bytes, retries.attempt)
            except RemoteStorageUnavailableError as error:
                has_new_credentials = credentials is not self._credentials()
                await retries.pause(error, has_new_credentials=has_new_credentials)

    async def _put_object(self, key: str, data: Buffer, write: Callable[[C], bool]) -> Written:
        """Runs `write` with retries. `write` returns whether the store has confirmed the checksum.

        If a conditional write took effect and its response was lost, the retry fails its own
        condition. So a failed condition after a retry counts as a success if the object holds
        exactly `data`.

        Raises:
            PreconditionFailedByStoreError: The condition does not hold because of another write.
        """
        attempts = 0

        def counted(client: C) -> bool:
            nonlocal attempts
            attempts += 1
            return write(client)

        try:
            is_confirmed = await self.request("put_object", key, counted, len(data))
        except PreconditionFailedByStoreError:
            if attempts > 1 and await self._holds(key, data):
                return Written.YES
            raise
        return Written.CONFIRMED if is_confirmed else Written.YES

    async def _holds(self, key: str, data: Buffer) -> bool:
        return await self.size_bytes(key) == len(data) and await is_stored(self, key, data)

    async def _attempt[T](
        self,
        operation: str,
        key: str,
        call: Callable[[C], T],
        sent_bytes: int = 0,
        attempt: int = 1,
    ) -> T:
        """Makes a request once, with a permit and a connection, and records it in the metrics."""
        async with self._limits.slot(operation, key), self._connections:
            with self.totals.record(
                operation, key, attempt=attempt, body_bytes=sent_bytes
            ) as record:
                started_s = time.monotonic()
                answer = await self._run(operation, key, call)
                if operation == "upload_part":
                    self.speed.uploaded(sent_bytes, time.monotonic() - started_s)
                record.sent(sent_bytes)
                record.received(len(answer) if isinstance(answer, bytes) else 0)
        return answer

    async def _read_once(
        self, key: str, position: int, lengths_bytes: Sequence[int], attempt: int
    ) -> AsyncGenerator[bytes]:
        """Yields adjacent ranges from the body of one hedged GET, without retries.

        A failure while the body is read lowers the concurrency limit of reads.
        """
        total_bytes = sum(lengths_bytes)
        async with self._read_connections:
            opened = await self._hedger.run(
                partial(self._open, key, position, total_bytes, attempt),
                discard=lambda response: response.resources.close(),
            )
            body, record, resources = opened
            started_s, left_bytes = time.monotonic(), total_bytes
            with resources:
                try:
                    for length_bytes in lengths_bytes:
                        data = await self._run(
                            "get_object",
                            key,
                            lambda _: read_piece(body, length_bytes),  # noqa: B023
                        )
                        record.received(len(data))
                        left_bytes -= len(data)
                        # Release the connection before the last range is yielded, because the
                        # caller need not resume this generator afterwards.
                        if not left_bytes:
                            self.speed.downloaded(total_bytes, time.monotonic() - started_s)
                            resources.close()
                        yield data
                except RemoteStorageUnavailableError as error:
                    self._limits.of("get_object").lower(error)
                    raise

    async def _open(
        self, key: str, position: int, size_bytes: int, attempt: int, timer: ResponseTimer
    ) -> _OpenResponse:
        """Sends a GET, and returns its unread body with an `ExitStack` that the caller must close.

        Closing that stack releases the connection and ends the request's record. The permit is
        released as soon as the response starts, since the reader sets the pace from then on.
        """

        def send(client: C) -> BaseHTTPResponse:
            with timer:
                body = client.open(key, position, size_bytes)
            # Register the release on the stack `resources` below while still in the worker thread,
            # because a cancelled caller never gets `body`.
            resources.callback(release, body)
            return body

        with ExitStack() as resources:
            async with self._limits.of("get_object").slot():
                await self._connections.acquire()
                resources.callback(self._connections.release)
                record = resources.enter_context(
                    self.totals.record("get_object", key, attempt=attempt)
                )
                body = await self._run("get_object", key, send)
            return _OpenResponse(body, record, resources.pop_all())

    def _credentials(self) -> object:
        """Returns an object that is replaced whenever the credentials change.

        Callers compare it by identity, to retry a rejected request with the new credentials.
        """
        return None

    @abstractmethod
    async def _run[T](self, operation: str, key: str, call: Callable[[C], T]) -> T:
        """Run a call in a thread, and translate its error."""
