"""Waiting for a service to start is no error in a span."""

from contextlib import nullcontext, suppress

import pytest
from aquifer.storage.v1 import remote_storage_service_pb2 as pb
from aquifer_core.errors import ErrorReason, UnavailableError
from aquifer_rpc.client import call_record, endpoints
from aquifer_rpc.client.calls import call_unary
from aquifer_rpc.telemetry.sampling import foreground
from fixtures.spans import spans_of
from fixtures.storage.scripted_storage import ScriptedStorage, talking

AWAY = ErrorReason.PEER_UNAVAILABLE


@pytest.mark.parametrize(
    ("answers", "caller", "start_s", "is_ok"),
    [
        pytest.param([AWAY, ErrorReason.NOT_READY], nullcontext, 600, [True, True], id="starting"),
        pytest.param([None, AWAY], nullcontext, 600, [True, False], id="lost"),
        pytest.param([AWAY], nullcontext, 0, [False], id="overdue"),
        pytest.param([AWAY], foreground, 600, [False], id="for a user"),
        pytest.param([ErrorReason.DATABASE_UNAVAILABLE], nullcontext, 600, [False], id="broken"),
    ],
)
async def test_only_early_routine_calls_are_excused(monkeypatch, answers, caller, start_s, is_ok):
    monkeypatch.setattr(endpoints, "START_S", start_s)
    spans, left = spans_of(call_record, monkeypatch), iter(answers)

    async def describe(request, context):
        if reason := next(left):
            raise UnavailableError("not now", reason=reason)
        return pb.DescribeSegmentResponse()

    async with talking(ScriptedStorage(describe=describe)) as (stub, _):
        for _ in answers:
            with caller(), suppress(UnavailableError):
                await call_unary(stub.DescribeSegment, pb.DescribeSegmentRequest(), retry=False)
    assert [each.status.is_ok for each in spans] == is_ok
