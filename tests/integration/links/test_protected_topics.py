"""What ACLs protect at the source, a broker without an authorizer does not serve."""

import asyncio
from datetime import timedelta

import psycopg
import pytest
from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.config.protection import PROTECTED
from aquifer_core.config.withholding import ALLOW_UNPROTECTED
from aquifer_core.errors import AquiferError
from aquifer_manager.adapters.links import promotion
from fixtures.polling import eventually
from fixtures.stack.linked_pair import AUTHORIZED
from kio.schema.errors import ErrorCode

pytestmark = pytest.mark.wide

ON_WORD = "aquifer link promote old --clients-stopped"
BY_DEFAULT = {
    "authorizer.class.name": AUTHORIZED["authorizer.class.name"],
    "allow.everyone.if.no.acl.found": "true",
}


async def copied(pair, options=""):
    await pair.create()
    await pair.write(b"0", b"1")
    await pair.link(options)
    await pair.until_copied(2)


async def allow_reading(side, principal):
    rule = {"resource_type": 2, "resource_name": "t", "resource_pattern_type": 3, "host": "*"}
    rule |= {"principal": principal, "operation": 3, "permission_type": 3}
    done = await (await side.leader()).ask(None, ApiKey.CREATE_ACLS, 3, creations=[rule])
    assert not done.results[0].error_code


async def delete_acls(side):
    anything = {"resource_type_filter": 1, "resource_name_filter": None, "pattern_type_filter": 1}
    anything |= {"principal_filter": None, "host_filter": None}
    anything |= {"operation": 1, "permission_type": 1}
    done = await (await side.leader()).ask(None, ApiKey.DELETE_ACLS, 3, filters=[anything])
    assert done.filter_results[0].matching_acls


async def until_served(pair):
    async def is_served():
        return (await pair.ours().fetch(0)).records

    await eventually(is_served, interval_s=0.1)


async def test_records_are_withheld_until_the_operator_accepts_their_exposure(linked_pair):
    """The source has an authorizer and no ACL, so it denies all but its super users."""
    pair, target = linked_pair, linked_pair.target
    await pair.restart_target()
    await copied(pair, "--skip acls")

    assert (await pair.ours().fetch(0)).error_code is ErrorCode.topic_authorization_failed
    shared = await (await pair.ours().leader()).ask(
        None,
        ApiKey.SHARE_FETCH,
        1,
        group_id="g",
        member_id="m",
        share_session_epoch=0,
        max_wait=timedelta(0),
        min_bytes=1,
        max_records=10,
        batch_size=10,
        topics=[
            {
                "topic_id": (await pair.ours().described())[0].topic_id,
                "partitions": [{"partition_index": 0, "acknowledgement_batches": []}],
            }
        ],
        forgotten_topics_data=[],
    )
    assert shared.responses[0].partitions[0].error_code is ErrorCode.topic_authorization_failed
    [finding] = await target.until_errors("records_withheld")
    assert f"{ALLOW_UNPROTECTED}=true" in finding["remedy"]
    await pair.until_status(lambda link: link["findings"] == [finding], 1)
    await pair.until_blocked("", "have no authorizer")
    with pytest.raises(AquiferError, match="have no authorizer"):
        await target.json("aquifer link verify old")

    await pair.restart_target({ALLOW_UNPROTECTED: "true"})
    assert await pair.ours().values(range(2)) == [b"0", b"1"]
    await target.until_errors()
    await target.json(ON_WORD)


async def test_a_promoted_topic_stays_protected_whatever_a_client_or_a_rebuild_does(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await copied(pair)
    await target.json(ON_WORD)
    await target.json("aquifer link delete old")
    await pair.restart_target()

    resource = {"resource_type": 2, "resource_name": "t", "configs": []}
    change = {"name": PROTECTED, "config_operation": 1, "value": None}
    await (await pair.ours().leader()).ask(
        None,
        ApiKey.INCREMENTAL_ALTER_CONFIGS,
        1,
        resources=[resource | {"configs": [change]}],
        validate_only=False,
    )
    topics = [{"name": "t", "partitions": [{"partition_index": 0, "offset": 1}]}]
    await (await pair.ours().leader()).ask(None, ApiKey.DELETE_RECORDS, 2, topics=topics)

    async def is_restored():
        return await target.json("aquifer trash restore t --as again")

    await eventually(is_restored, interval_s=0.5)
    await pair.ours("again").until_withheld()
    await target.stop_all()
    target.lose_disks(1)
    await target.lose_database()
    await target.json("aquifer metadata rebuild --apply")
    await target.start()
    await pair.restart_target()
    await pair.until_withheld()


async def test_an_acl_that_appears_at_the_source_protects_the_copy(linked_pair):
    pair = linked_pair
    await pair.source.stop(1)
    await asyncio.gather(pair.source.start(1, **BY_DEFAULT), pair.restart_target())
    await copied(pair)
    await until_served(pair)
    await pair.target.until_errors()

    await allow_reading(pair.theirs(), "User:payroll")

    await pair.until_withheld()


async def test_only_an_acl_opens_it_on_a_broker_that_allows_everyone_by_default(linked_pair):
    pair = linked_pair
    await pair.restart_target(BY_DEFAULT)
    await copied(pair)
    await pair.until_withheld()

    await allow_reading(pair.ours(), "User:ANONYMOUS")

    await until_served(pair)


@pytest.mark.parametrize("has_acl", [False, True])
async def test_a_copy_of_release_0_7_0_whose_source_is_gone(linked_pair, metadata_dsn, has_acl):
    """Its link has no login. That release has recorded no protection, but the ACLs that it has copied."""
    pair, target = linked_pair, linked_pair.target
    await copied(pair)
    if has_acl:
        await allow_reading(pair.theirs(), "User:payroll")

        async def has_arrived():
            return (await target.json("aquifer acls list"))["acls"]

        await eventually(has_arrived)
    await pair.source.stop(1)
    await target.stop(1, "manager")
    async with await psycopg.AsyncConnection.connect(metadata_dsn) as connection:
        await connection.execute("UPDATE topic SET configs = configs - %s", [PROTECTED])
        await connection.execute("UPDATE link_run SET claimed_ms = 0")
    await target.start()

    if not has_acl:
        await pair.restart_target()
        await until_served(pair)
        return
    with pytest.raises(AquiferError, match="would ignore the cluster's ACLs"):
        await pair.restart_target()
    await pair.restart_target(AUTHORIZED)
    forced = await target.json("aquifer link promote old --force --yes")
    assert forced["outcome"] == "promoted"
    await delete_acls(pair.ours())
    await pair.restart_target()
    await pair.until_withheld()


async def test_the_service_refuses_the_bare_promotion_of_an_earlier_command(linked_pair):
    await copied(linked_pair)
    async with linked_pair.target.session() as session:
        with pytest.raises(AquiferError, match="--clients-stopped"):
            await session.metadata.promote_link(
                name="old", promotion=pb.Promotion(id="1", topics=["t"])
            )


async def test_a_promotion_names_the_topic_that_the_link_has_found_meanwhile(
    linked_pair, monkeypatch
):
    pair, last_check, late = linked_pair, promotion._unfinished, ["u"]

    async def create_and_wait(chosen):
        if late:
            await pair.create(late.pop())
        if not await pair.ours("u").exists():
            return [promotion.passing("the test waits")]
        return await last_check(chosen)

    monkeypatch.setattr(promotion, "_unfinished", create_and_wait)
    await copied(pair)

    done = await pair.target.json(ON_WORD, 1)

    assert (done["outcome"], done["later_topics"]) == ("promoted", ["u"])
    assert not (await pair.target.json(ON_WORD))["later_topics"]
