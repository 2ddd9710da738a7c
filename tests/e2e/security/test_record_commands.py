"""The variables that a secure stack prints are enough to write and read records."""

import pytest
from aquifer_rpc.auth.identities import Role

pytestmark = [pytest.mark.wide, pytest.mark.xdist_group("security")]


async def test_an_operator_has_a_kafka_login_and_a_viewer_has_none(secure_stack, piped_command):
    aquifer, credentials = piped_command, secure_stack.credentials
    plain = aquifer.environment | {"AQUIFER_ADMIN_METADATA": secure_stack.address("metadata")}
    aquifer.environment = plain | credentials.cli_environment(Role.OPERATOR)
    await aquifer.out("topics", "create", "typed")
    await aquifer.out("produce", "typed", aquifer.file(b"a\nb\n"))
    assert await aquifer.out("consume", "typed", "--group", "typist", "--count", 1) == b"a\n"
    assert (await aquifer.json("groups", "describe", "typist"))["lag"] == 1

    aquifer.environment = plain | credentials.cli_environment(Role.VIEWER)
    assert "needs a login" in await aquifer.error("consume", "typed")
    aquifer.environment = plain | credentials.cli_environment(Role.OPERATOR)
    await aquifer.out("topics", "delete", "typed", "--yes")
