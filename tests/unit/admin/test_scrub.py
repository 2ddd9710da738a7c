"""The verdict of a scrub, and when it suggests accepting a loss."""

import pytest
from aquifer.manager.v1.remote_log_manager_service_pb2 import TaskAction
from aquifer_admin.recovery.losses import LostRecords
from aquifer_admin.recovery.scrub import Scrubbed
from aquifer_admin.wal.files import DamagedFile
from aquifer_core.errors import UnavailableError
from aquifer_core.health.findings import FindingCode

_MISSING = [(0, TaskAction(action="missing"))]
_FILE = DamagedFile(partition=0, file="f", problem="corrupt")


@pytest.mark.parametrize(
    ("found", "ok", "has_loss"),
    [
        ({}, True, False),
        ({"findings": [(0, TaskAction(action="missing", healed=True))]}, True, False),
        ({"findings": _MISSING}, False, True),
        ({"findings": _MISSING, "audit": None}, False, False),
        ({"findings": [(0, TaskAction(action="extra"))]}, False, False),
        ({"wal": [LostRecords(damage=_FILE, offsets=None)]}, False, True),
        ({"truncated": [0]}, False, False),
        ({"errors": [(0, UnavailableError("down"))]}, False, False),
        ({"audit": [FindingCode.CHECK_FAILED.found("metadata", "down", "")]}, False, False),
    ],
)
def test_verdict(found, ok, has_loss):
    scrubbed = Scrubbed(**{"findings": [], "errors": [], "truncated": [], "audit": [], **found})
    assert (scrubbed.ok, scrubbed.has_loss_to_accept) == (ok, has_loss)
