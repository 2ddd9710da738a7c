"""An outage is not reported as if nothing had happened, once a command has asked for a change."""

from functools import partial

import pytest
from aquifer.manager.v1 import remote_log_manager_service_pb2 as pb
from aquifer.metadata.v1.cluster_recovery_service_pb2 import RestoreClusterRequest
from aquifer_admin.services.connection import ConnectionOptions, Session
from aquifer_admin.services.sent_changes import SentChanges
from aquifer_client.services.metadata import ConfigResource
from aquifer_core.errors import AquiferError, InvalidRequestError, UnavailableError
from fixtures.closed_port import CLOSED_ADDRESS

UNREACHABLE = ConnectionOptions(
    timeout_s=0.2, **dict.fromkeys(("metadata", "manager", "storage"), (CLOSED_ADDRESS,))
)


async def is_caveat_in_error_of(call):
    with pytest.raises(AquiferError) as raised:
        await call
    return "may have made some or all of its changes" in raised.value.message


async def test_errors_of_every_service_have_the_caveat_after_a_change(monkeypatch):
    monkeypatch.setattr("aquifer_rpc.channel._CONNECTED_S", 0.01)
    async with Session(UNREACHABLE) as session:
        alter = partial(session.metadata.alter_configs, ConfigResource.TOPIC)
        assert not await is_caveat_in_error_of(alter("orders", [], validate_only=True))
        # This call has one attempt, which finds no connection.
        assert not await is_caveat_in_error_of(session.metadata.delete_topics(["orders"]))
        assert await is_caveat_in_error_of(alter("orders", [], validate_only=False))
        assert await is_caveat_in_error_of(session.storage.get_capabilities())


@pytest.mark.parametrize("dry_run", [True, False])
async def test_a_rebuild_needs_one_unless_it_is_a_dry_run(monkeypatch, dry_run):
    monkeypatch.setattr("aquifer_rpc.channel._CONNECTED_S", 0.01)
    async with Session(UNREACHABLE) as session:
        restore = session.metadata.restore_cluster(RestoreClusterRequest(dry_run=dry_run), (), 0.2)
        assert await is_caveat_in_error_of(restore) is not dry_run


@pytest.mark.parametrize(
    ("fields", "is_change"),
    [
        ({"type": pb.TASK_TYPE_SCRUB}, False),
        ({"type": pb.TASK_TYPE_SCRUB, "heal": True}, True),
        ({"type": pb.TASK_TYPE_EXPIRATION}, True),
        ({"type": pb.TASK_TYPE_EXPIRATION, "dry_run": True}, False),
    ],
)
def test_a_task_that_only_looks_and_a_refusal_need_none(fields, is_change):
    changes = SentChanges()
    changes.note("/aquifer.manager.v1.RemoteLogManagerService/RunTask", pb.RunTaskRequest(**fields))
    assert bool(changes.caveat(UnavailableError("gone"))) is is_change
    assert changes.caveat(InvalidRequestError("refused")) is None
