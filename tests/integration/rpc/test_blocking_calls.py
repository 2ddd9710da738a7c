"""A call from a thread of its own is traced like one from a background loop."""

import asyncio

from aquifer.storage.v1 import remote_storage_service_pb2 as pb
from aquifer_rpc.client import call_record
from aquifer_rpc.server import rpc_record
from fixtures.polling import eventually
from fixtures.spans import spans_of
from fixtures.storage.scripted_storage import ScriptedStorage, talking

METHOD = f"/{pb.DESCRIPTOR.services_by_name['RemoteStorageService'].full_name}/GetCapabilities"


async def test_the_server_starts_no_trace_for_it(monkeypatch):
    called, served = spans_of(call_record, monkeypatch), spans_of(rpc_record, monkeypatch)

    async with talking(ScriptedStorage()) as (_, channel):
        await asyncio.to_thread(channel.call_blocking, METHOD, b"", 60)
        await eventually(lambda: called or served)

    assert not [span.name for span in served if span.context.trace_flags.sampled]
    [span] = called
    assert span.name.endswith("/GetCapabilities")
    assert span.status.is_ok
    assert not span.context.trace_flags.sampled
