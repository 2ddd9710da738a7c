"""Backoff of repeated failed fetches, on a virtual clock."""

import asyncio
from types import SimpleNamespace

import pytest
from aquifer_broker.handlers.fetch.backoff import FetchBackoff
from aquifer_broker.protocol.client import Client
from aquifer_core.runtime.backoff import Backoff
from fixtures.virtual_loop import run_virtually

FAILED, IDLE, DATA = {"error_code": 56}, {"error_code": 0}, {"error_code": 0, "records": b"r"}


@pytest.mark.parametrize(
    ("responses", "throttle_ms", "replica_id", "delays"),
    [
        ([[FAILED, IDLE]] * 5, 0, -1, [0, 1, 2, 4, 4]),
        ([[FAILED], [FAILED], [FAILED, DATA], [FAILED], [IDLE]], 0, -1, [0, 1, 0, 0, 0]),
        ([[IDLE]] * 4, 2000, -1, [0, 1, 2, 2]),
        ([[FAILED]] * 3, 0, 2, [0, 0, 0]),
    ],
    ids=["outage", "recovery", "throttled", "follower"],
)
def test_delays(responses, throttle_ms, replica_id, delays):
    found = []

    async def fetch(_):
        return {"throttle_time": throttle_ms, "responses": [{"partitions": responses[len(found)]}]}

    async def consume():
        handler, now = (
            FetchBackoff(fetch, Backoff.between(1, 4, jitter=0)),
            asyncio.get_running_loop().time,
        )
        call = SimpleNamespace(
            body=SimpleNamespace(replica_id=replica_id, replica_state=None),
            client=Client(host="", port=0, listener=""),
        )
        for _ in responses:
            started = now()
            await handler(call)
            found.append(round(now() - started))

    run_virtually(consume())
    assert found == delays
