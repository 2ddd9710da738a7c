"""A server that lacks a call fails the command, and is never taken to have nothing."""

import grpc.aio
import pytest
from fixtures.stack.admin_command import AdminCommand


@pytest.fixture
async def other_service():
    server = grpc.aio.server()
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    yield f"127.0.0.1:{port}"
    await server.stop(None)


@pytest.mark.parametrize("command", ["link list", "trash list", "topics list", "metadata rebuild"])
async def test_another_kind_of_service_is_named_with_the_remedy(other_service, command):
    admin = AdminCommand(metadata=other_service, manager=other_service, storage=other_service)
    outcome = await admin.run(*command.split())

    error = " ".join(outcome.err.split())
    assert outcome.code == 1
    assert f"metadata at {other_service}: it does not serve this call" in error
    assert "(--metadata or AQUIFER_ADMIN_METADATA) is not that of another kind of service" in error
