"""Limits that a server applies to every method."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from importlib import import_module
from pathlib import Path
from typing import Any

import aquifer
import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as cluster_pb
from aquifer.storage.v1 import remote_storage_service_pb2 as pb
from aquifer.storage.v1.remote_storage_service_pb2_grpc import RemoteStorageServiceStub
from aquifer_core.bounds import services as bounds
from aquifer_core.errors import DeadlineExceededError, InvalidRequestError, UnavailableError
from aquifer_rpc.client.calls import call_unary
from aquifer_rpc.errors import from_rpc_error
from aquifer_rpc.server import request_limits
from fixtures.polling import eventually
from fixtures.storage.scripted_storage import ScriptedStorage, serving, talking
from google.protobuf import descriptor_pool
from grpc.aio import AioRpcError, insecure_channel


@asynccontextmanager
async def raw_stub(servicer: ScriptedStorage) -> AsyncIterator[Any]:
    """Without retries, and with calls that can be left open."""
    async with (
        serving(servicer, endless=True) as server,
        insecure_channel(f"127.0.0.1:{server.port}") as channel,
    ):
        yield RemoteStorageServiceStub(channel)


async def test_too_many_elements_never_reach_the_handler(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounds, "REQUEST_ELEMENTS", replace(bounds.REQUEST_ELEMENTS, most=100))

    async def describe(request: Any, context: Any) -> Any:
        return pb.DescribeSegmentResponse()

    servicer, request = ScriptedStorage(describe=describe), pb.DescribeSegmentRequest()
    request.metadata.segment_leader_epochs.update({number: number for number in range(100)})
    async with talking(servicer) as (stub, _):
        await call_unary(stub.DescribeSegment, request)
        request.metadata.segment_leader_epochs[100] = 100
        with pytest.raises(InvalidRequestError, match="Elements of a gRPC request: 101"):
            await call_unary(stub.DescribeSegment, request)
    assert servicer.calls == 1


def test_lists_within_lists_count_together() -> None:
    configs = dict.fromkeys(map(str, range(1000)), "")
    request = cluster_pb.CreateTopicsRequest(topics=[cluster_pb.NewTopic(configs=configs)] * 499)
    request_limits.check_elements(request)
    request.topics.append(request.topics[0])
    with pytest.raises(InvalidRequestError, match="500,500 elements"):
        request_limits.check_elements(request)


@pytest.mark.parametrize("name", request_limits._OF_REQUEST)
def test_lower_limits_name_existing_requests(name: str) -> None:
    for module in Path(*aquifer.__path__).glob("*/v1/*_service_pb2.py"):
        import_module(f"aquifer.{module.parts[-3]}.v1.{module.stem}")
    request = descriptor_pool.Default().FindMessageTypeByName(name)
    assert any(field.is_repeated for field in request.fields)


async def test_open_streams_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounds, "OPEN_STREAMS", replace(bounds.OPEN_STREAMS, most=2))
    ended = []

    async def fetch(request: Any, context: Any) -> Any:
        try:
            yield pb.FetchLogSegmentResponse(position=7)
            await asyncio.Event().wait()
        finally:
            ended.append(True)

    async with raw_stub(ScriptedStorage(fetch=fetch)) as stub:
        calls = [stub.FetchLogSegment(pb.FetchLogSegmentRequest()) for _ in range(2)]
        for call in calls:
            await call.read()
        with pytest.raises(AioRpcError, match="Open streams of one gRPC method") as raised:
            await stub.FetchLogSegment(pb.FetchLogSegmentRequest()).read()
        assert isinstance(from_rpc_error(raised.value), UnavailableError)
        calls[0].cancel()
        await eventually(lambda: ended)
        again = stub.FetchLogSegment(pb.FetchLogSegmentRequest())
        assert await again.read() == pb.FetchLogSegmentResponse(position=7)


async def test_a_stalled_upload_is_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounds, "STREAM_STALL", replace(bounds.STREAM_STALL, most=0))

    async def copy(requests: Any, context: Any) -> Any:
        return await anext(requests)

    async with raw_stub(ScriptedStorage(copy=copy)) as stub:
        with pytest.raises(AioRpcError, match="Pause of a streaming gRPC caller") as raised:
            await stub.CopyLogSegmentData()
    assert isinstance(from_rpc_error(raised.value), DeadlineExceededError)
