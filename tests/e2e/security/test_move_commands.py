"""With security on, a viewer sees plans and an operator applies them."""

import pytest
from aquifer_rpc.auth.identities import Role

pytestmark = [pytest.mark.wide, pytest.mark.xdist_group("security")]


async def test_only_an_operator_changes_a_replication_factor(secure_stack, piped_command):
    aquifer, credentials = piped_command, secure_stack.credentials
    plain = aquifer.environment | {
        f"AQUIFER_ADMIN_{role.upper()}": secure_stack.address(role)
        for role in ("metadata", "manager", "storage")
    }
    viewer, operator = (
        plain | credentials.cli_environment(role) for role in (Role.VIEWER, Role.OPERATOR)
    )
    change = ("rebalance", "--topic=moved", "--replication-factor=2")
    aquifer.environment = operator
    await aquifer.out("topics", "create", "moved", "--replication-factor=1")
    await aquifer.out("produce", "moved", aquifer.file(b"kept\n"))

    aquifer.environment = viewer
    assert len((await aquifer.json(*change))["moves"]) == 1
    brokers = (await aquifer.json("brokers", "list"))["brokers"]
    assert [each["state"] for each in brokers].count("up") == 2
    assert b"moved" in await aquifer.out("cost")
    assert "has role viewer" in await aquifer.error(*change, "--apply")

    aquifer.environment = operator
    assert (await aquifer.json(*change, "--apply"))["done"]
    assert await aquifer.out("consume", "moved") == b"kept\n"
    await aquifer.out("topics", "delete", "moved", "--yes")
