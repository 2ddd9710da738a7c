"""An idle cluster logs no RPC at level info."""

import pytest
from aquifer_rpc.server.rpc_record import _names


@pytest.mark.parametrize(
    "name",
    [
        "Heartbeat",
        "Check",
        "ReportKafkaBrokerUnchanged",
        "ListLogChanges",
        "AppendRound",
        "DeleteWalFiles",
    ],
)
def test_routine_calls_are_quiet(name: str) -> None:
    assert _names(f"/any.Service/{name}").quiet


@pytest.mark.parametrize("name", ["CreateTopics", "CopyLogSegmentData", "DeleteLogSegmentData"])
def test_changes_are_logged(name: str) -> None:
    assert not _names(f"/any.Service/{name}").quiet
