"""A read replica without an authorizer serves nothing of a source that has one."""

import pytest
from aquifer_core.config.withholding import ALLOW_UNPROTECTED
from fixtures.apache_kafka.cluster import kafka_stack_settings
from fixtures.polling import eventually
from fixtures.stack.linked_pair import AUTHORIZED
from fixtures.stack.read_replica import command_of, running_replica
from fixtures.stack.replica_source import SourceTopic
from fixtures.stack.suite import quick_settings, running_suite

pytestmark = [pytest.mark.wide, pytest.mark.timeout(600), pytest.mark.slow]


@pytest.fixture(params=["broker", "kafka"])
def suite(request, tmp_path):
    if request.param == "broker":
        settings = quick_settings(tmp_path, broker=AUTHORIZED)
    else:
        programs = map(request.getfixturevalue, ("kafka_installation", "kafka_plugin"))
        properties = {key.replace(".", "_"): value for key, value in AUTHORIZED.items()}
        settings = kafka_stack_settings(tmp_path, *programs, 1, **properties)
    with running_suite(settings) as running:
        yield running


async def test_records_are_withheld_unless_the_operator_accepts_their_exposure(suite):
    async with running_replica(suite) as replica:
        topic = await SourceTopic(suite.bootstrap, replica).create()
        await topic.write(4)
        await topic.tier()

        await topic.copy.until_withheld()

        async def is_reported():
            done = await command_of(replica).run("status", "--json")
            [finding] = [one for one in done.document["findings"] if one["severity"] == "error"]
            assert (done.code, finding["code"]) == (1, "records_withheld")
            assert f"protects with ACLs: {topic.topic}" in finding["cause"]
            return True

        await eventually(is_reported)
    async with running_replica(suite, name="open", broker={ALLOW_UNPROTECTED: "true"}) as replica:
        copy = SourceTopic(suite.bootstrap, replica, topic.topic).copy
        await eventually(copy.exists)
        assert await copy.values(range(2)) == await topic.values(range(2))
