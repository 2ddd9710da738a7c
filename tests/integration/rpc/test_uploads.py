"""Outcomes of client-streaming calls, whatever the sender's state."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from typing import Any

import pytest
from aquifer.storage.v1 import remote_storage_service_pb2 as pb
from aquifer.storage.v1 import remote_storage_service_pb2_grpc as pb_grpc
from aquifer_core.errors import (
    AquiferError,
    DeadlineExceededError,
    OffsetOutOfRangeError,
    RemoteStorageUnavailableError,
)
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import call_upload
from aquifer_rpc.settings import GrpcClientSettings, GrpcServerSettings
from aquifer_standalone.ports import hold_port
from fixtures.closed_port import CLOSED_ADDRESS
from fixtures.polling import eventually
from fixtures.storage.scripted_storage import ScriptedStorage, serving, talking

DEADLINE_S = 60.0
SMALL_BYTES, LARGE_BYTES = 100, 1 << 20


async def refusing(requests: Any, context: Any) -> Any:
    async for _ in requests:
        raise OffsetOutOfRangeError("no")


async def messages(count: int | None, size_bytes: int) -> AsyncIterator[Any]:
    """So many messages; without end when None."""
    message = pb.CopyLogSegmentDataRequest(chunk=pb.CopyChunk(data=bytes(size_bytes)))
    sent = 0
    while sent != count:
        yield message
        sent += 1


async def outcome(stub: Any, requests: AsyncIterator[Any], deadline_s: float = DEADLINE_S) -> str:
    try:
        await call_upload(stub.CopyLogSegmentData, requests, deadline_s=deadline_s)
    except AquiferError as error:
        return type(error).__name__
    return "answered"


@pytest.mark.parametrize(
    ("count", "size_bytes"),
    [(None, SMALL_BYTES), (3, SMALL_BYTES), (None, LARGE_BYTES)],
    ids=["endless", "few", "large"],
)
async def test_rejection_arrives_while_message_is_in_flight(
    count: int | None, size_bytes: int
) -> None:
    """Of calls as small as these, gRPC hides the refusal of two in a hundred behind an error of its own."""
    async with talking(ScriptedStorage(copy=refusing)) as (stub, _):
        for _ in range(150):
            with pytest.raises(OffsetOutOfRangeError):
                await call_upload(
                    stub.CopyLogSegmentData, messages(count, size_bytes), deadline_s=DEADLINE_S
                )


async def test_private_connection_does_not_inherit_the_backoff_of_another_channel() -> None:
    with hold_port() as port:
        address = f"127.0.0.1:{port.number}"
    client = GrpcClientSettings(
        max_attempts=1, reconnect_backoff_min_s=600, reconnect_backoff_max_s=600
    )

    async with connect(address, settings=client) as earlier:
        stub = pb_grpc.RemoteStorageServiceStub(earlier)
        assert await outcome(stub, messages(3, SMALL_BYTES)) == "RemoteStorageUnavailableError"
        async with talking(
            ScriptedStorage(copy=refusing),
            client=client.model_copy(update={"private_connection": True}),
            settings=GrpcServerSettings(listen=address),
        ) as (stub, _):
            assert await outcome(stub, messages(3, SMALL_BYTES)) == "OffsetOutOfRangeError"


async def test_deadline_is_reported_in_any_send_state() -> None:
    async def taking(requests: Any, context: Any) -> Any:
        async for _ in requests:
            pass
        await asyncio.Event().wait()

    async with talking(ScriptedStorage(copy=taking)) as (stub, _):
        deadlines_s = [0.001 * number for number in range(2, 42)]
        calls = [outcome(stub, messages(3, LARGE_BYTES), each_s) for each_s in deadlines_s]
        seen = Counter(await asyncio.gather(*calls))

    assert seen == {DeadlineExceededError.__name__: len(deadlines_s)}


async def test_idle_source_does_not_delay_response() -> None:
    async def answering(requests: Any, context: Any) -> Any:
        await anext(aiter(requests))
        return pb.CopyLogSegmentDataResponse(stored_bytes=42)

    async def stalled() -> AsyncIterator[Any]:
        try:
            yield pb.CopyLogSegmentDataRequest()
            await asyncio.Event().wait()
        finally:
            ended.set()

    ended = asyncio.Event()
    for copy, expected in ((answering, "answered"), (refusing, "OffsetOutOfRangeError")):
        ended.clear()
        async with talking(ScriptedStorage(copy=copy)) as (stub, _), asyncio.timeout(DEADLINE_S):
            assert await outcome(stub, stalled(), deadline_s=600) == expected
        assert ended.is_set()


async def test_a_deadline_ends_an_upload_whose_source_has_nothing_to_send() -> None:
    async def taking(requests: Any, context: Any) -> Any:
        async for _ in requests:
            pass

    async def stalled() -> AsyncIterator[Any]:
        yield pb.CopyLogSegmentDataRequest()
        await asyncio.Event().wait()

    async with talking(ScriptedStorage(copy=taking)) as (stub, _), asyncio.timeout(DEADLINE_S):
        assert await outcome(stub, stalled(), deadline_s=0.2) == DeadlineExceededError.__name__


async def test_uploads_of_a_channel_that_closes_as_they_begin_end() -> None:
    async def taking(requests: Any, context: Any) -> Any:
        async for _ in requests:
            pass
        return pb.CopyLogSegmentDataResponse()

    async with serving(ScriptedStorage(copy=taking)) as server:
        for turns in range(6):
            async with connect(f"127.0.0.1:{server.port}") as channel:
                stub = pb_grpc.RemoteStorageServiceStub(channel)
                upload = asyncio.create_task(outcome(stub, messages(None, SMALL_BYTES)))
                for _ in range(turns):
                    await asyncio.sleep(0)
                await channel.close()
                await eventually(upload.done)
            assert await upload == RemoteStorageUnavailableError.__name__


async def test_cancelled_upload_raises_cancellation() -> None:
    begun = asyncio.Event()

    async def taking(requests: Any, context: Any) -> Any:
        async for _ in requests:
            begun.set()

    async def stalled() -> AsyncIterator[Any]:
        yield pb.CopyLogSegmentDataRequest()
        await asyncio.Event().wait()

    async with talking(ScriptedStorage(copy=taking)) as (stub, _):
        upload = asyncio.create_task(outcome(stub, stalled()))
        await asyncio.wait_for(begun.wait(), DEADLINE_S)
        upload.cancel()
        with pytest.raises(asyncio.CancelledError):
            await upload


async def test_upload_goes_to_available_replica() -> None:
    """Nothing was sent yet, so nothing is sent twice: an unavailable replica fails no copies."""
    received: list[int] = []

    async def taking(requests: Any, context: Any) -> Any:
        received.append(len([each async for each in requests]))
        return pb.CopyLogSegmentDataResponse()

    async with (
        serving(ScriptedStorage(copy=taking)) as server,
        connect([CLOSED_ADDRESS, f"127.0.0.1:{server.port}"]) as channel,
    ):
        stub = pb_grpc.RemoteStorageServiceStub(channel)
        for key in range(16):
            await call_upload(
                stub.CopyLogSegmentData,
                messages(3, SMALL_BYTES),
                deadline_s=DEADLINE_S,
                affinity=bytes([key]),
            )

    assert received == [3] * 16


async def test_started_upload_is_not_retried() -> None:
    async def failing(requests: Any, context: Any) -> Any:
        await anext(aiter(requests))
        raise RemoteStorageUnavailableError("the store is away")

    servicer = ScriptedStorage(copy=failing)
    async with talking(servicer) as (stub, _):
        assert (
            await outcome(stub, messages(3, SMALL_BYTES)) == RemoteStorageUnavailableError.__name__
        )

    assert servicer.calls == 1
