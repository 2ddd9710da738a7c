"""Which topics of a source count as protected, and which a link takes at all."""

import base64
from types import SimpleNamespace as Row

import pytest
from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_core.cluster_metadata.links import LinkPatterns
from aquifer_core.errors import UnavailableError
from aquifer_manager.adapters.links import groups
from aquifer_manager.adapters.links.protection import Protection
from fixtures.broker.logs import ManualClock
from fixtures.clients.kafka_security import acl
from kio.schema.errors import ErrorCode

EVERYONE = acl("*", "read topic t")


class AclSource:
    def __init__(self, acls=(), code=ErrorCode.none, allows_everyone="false"):
        self.brokers, self._acls, self._code = {1: None}, acls, code
        self._configs = {"allow.everyone.if.no.acl.found": allows_everyone}

    async def ask(self, *_, **__):
        rows = [Row(**one._asdict(), acls=[one]) for one in self._acls]
        return Row(error_code=self._code, resources=rows)

    async def broker_configs(self, *_):
        return self._configs


async def is_protected(source, key_id=""):
    protection = Protection(Row(link=pb.Link(key_id=key_id), clock=ManualClock()))
    return (await protection.read(source, ["t"], anyway=False))["t"]


@pytest.mark.parametrize(
    "source",
    [
        AclSource(),
        AclSource(code=ErrorCode.cluster_authorization_failed),
        AclSource(code=ErrorCode.invalid_request),
        AclSource([acl("payroll", "read topic t")], allows_everyone="true"),
        AclSource([acl("payroll", "read topic *")], allows_everyone="true"),
        AclSource([acl("*", "write topic t")]),
        AclSource([acl("*", "read topic t", host="10.0.0.1")]),
        AclSource([EVERYONE, acl("intern", "all topic t*", allow=False, host="10.0.0.1")]),
    ],
)
async def test_a_topic_is_protected_unless_the_source_shows_that_everyone_reads_it(source):
    assert await is_protected(source)


@pytest.mark.parametrize(
    "source",
    [
        AclSource([EVERYONE]),
        AclSource([EVERYONE, acl("*", "write topic t", allow=False)]),
        AclSource([acl("payroll", "read topic other")], allows_everyone="true"),
    ],
)
async def test_only_a_link_without_a_login_can_show_that(source):
    assert (await is_protected(source), await is_protected(source, "key")) == (False, True)


async def test_a_source_without_an_authorizer_protects_nothing():
    assert not await is_protected(AclSource(code=ErrorCode.security_disabled), "key")


async def test_a_passing_failure_decides_nothing():
    with pytest.raises(UnavailableError):
        await is_protected(AclSource(code=ErrorCode.request_timed_out))


@pytest.mark.parametrize(
    ("pattern", "taken"),
    [
        (".*", ["orders", "_schemas"]),
        (".*|__debezium.*", ["orders", "_schemas", "__debezium-heartbeat"]),
        ("__amazon_msk_canary", ["__amazon_msk_canary"]),
    ],
)
def test_topics_that_begin_with_two_underscores_have_to_be_named(pattern, taken):
    names = ["orders", "_schemas", "__amazon_msk_canary", "__debezium-heartbeat"]
    assert list(filter(LinkPatterns(pattern).has_topic, names)) == taken


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("time_ms", [-1, 0, 1_700_000_000_000])
def test_the_commit_metadata_of_kafka_streams_is_recognized(version, time_ms):
    metadata = base64.b64encode(bytes([version]) + time_ms.to_bytes(8, signed=True)).decode()
    assert groups._STREAMS_METADATA.fullmatch(metadata)
