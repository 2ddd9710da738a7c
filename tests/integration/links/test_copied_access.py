"""A link's ACLs and quotas change nothing for the topics that it does not copy."""

import pytest
from aquifer.metadata.v1.access_control_service_pb2 import SyncAccessControlRequest
from aquifer.metadata.v1.access_control_service_pb2_grpc import AccessControlServiceStub
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    ResourcePatternType,
    ResourceType,
)
from fixtures.polling import eventually

pytestmark = pytest.mark.wide


def reading(kind, name, user, binding=AclBinding):
    return binding(
        kind,
        name,
        ResourcePatternType.LITERAL,
        f"User:{user}",
        "*",
        AclOperation.READ,
        AclPermissionType.ALLOW,
    )


async def grants(pair):
    stub = AccessControlServiceStub(pair.target.channel)
    parts = stub.SyncAccessControl(SyncAccessControlRequest())
    acls = [acl async for part in parts for acl in part.acls]
    return {(acl.resource_name, acl.principal.removeprefix("User:")) for acl in acls}


async def until_granted(pair, wanted):
    async def has_arrived():
        return wanted in (found := await grants(pair)) and found

    return await eventually(has_arrived, interval_s=0.05)


async def test_the_users_of_the_source_get_no_access_to_other_topics(linked_pair):
    pair = linked_pair
    await pair.target.json("aquifer topics create taken")
    for name in ("t", "taken"):
        await pair.create(name)
    acls = [
        reading(ResourceType.TOPIC, "taken", "alice"),
        reading(ResourceType.TOPIC, "*", "bob"),
        reading(ResourceType.GROUP, "billing", "bob"),
    ]
    await pair.at_source(lambda admin: admin.create_acls(acls))
    await pair.target.json(f"aquifer link create old --source {pair.source.bootstrap}", 1)

    assert await until_granted(pair, ("billing", "bob")) == {("t", "bob"), ("billing", "bob")}
    await pair.until_status(lambda link: "topic taken" in " ".join(link["not_copied"]), 1)


async def test_clients_that_have_moved_keep_their_access(linked_pair):
    pair, target = linked_pair, linked_pair.target
    for name in "tuv":
        await pair.create(name)
    await pair.at_source(lambda admin: admin.create_acls([reading(ResourceType.GROUP, "g", "bob")]))
    await target.json(f"aquifer link create first --source {pair.source.bootstrap} --topics v")
    await until_granted(pair, ("g", "bob"))
    await pair.link("--topics t|u")
    await pair.until_copied(0)
    await target.json("aquifer link promote old t --clients-stopped")

    await target.json("aquifer link delete first --yes")
    assert await grants(pair) == {("g", "bob")}

    revoked = reading(ResourceType.GROUP, "g", "bob", AclBindingFilter)
    await pair.at_source(lambda admin: admin.delete_acls([revoked]))
    await pair.at_source(lambda admin: admin.create_acls([reading(ResourceType.TOPIC, "u", "eve")]))
    assert await until_granted(pair, ("u", "eve")) == {("g", "bob"), ("u", "eve")}
