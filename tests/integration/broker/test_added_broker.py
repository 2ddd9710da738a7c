"""A broker is added to one that clients use. Its file has a slip, or a difference that harms no client."""

import asyncio
from dataclasses import replace

import pytest
from aquifer_admin.health.listeners import difference_findings
from aquifer_broker.app.probation import review
from aquifer_broker.protocol.versions import ApiKey
from aquifer_broker.security import components, user_comparison
from aquifer_core.cluster_metadata.topology import Endpoint, NewTopic
from aquifer_core.upgrade import previous_release
from aquifer_standalone.ports import hold_port
from fixtures.broker.cluster_steps import new_process
from fixtures.closed_port import CLOSED_ADDRESS
from fixtures.kafka_wire import KafkaWire
from fixtures.network import TcpProxy
from fixtures.polling import eventually
from fixtures.tls_authority import Authority, TlsFolder

CA, NEW_CA = Authority("old"), Authority("new")
USERS = "alice=wonderland\nbob=builder\n"
PROTOCOLS = "INTERNAL:PLAINTEXT,CLIENT:{},OTHER:SASL_SSL"


@pytest.fixture
def start(start_broker, tmp_path, monkeypatch):
    monkeypatch.setattr(review, "_COMPARISON_PAUSE_S", 0)
    monkeypatch.setattr(review, "_INTERVAL_S", 0.1)
    monkeypatch.setattr(review, "_VERDICT_S", 60)
    monkeypatch.setattr(components, "_RELOAD_S", 0.1)

    async def start(node_id, *, users=USERS, pair=None, trusted=(CA,), protocol="SASL_SSL", **more):
        folder = TlsFolder(tmp_path / f"files-{node_id}").write(*trusted, pair=pair or CA.issue())
        (folder.root / "users").write_text(users)
        properties = {
            "listeners": "CLIENT://127.0.0.1:0,INTERNAL://127.0.0.1:0",
            "listener_security_protocol_map": PROTOCOLS.format(protocol),
            "inter_broker_listener_name": "INTERNAL",
            "ssl_keystore_location": str(folder.certificate_file),
            "aquifer_ssl_key_location": str(folder.key_file),
            "ssl_truststore_location": str(folder.ca_file),
            "sasl_enabled_mechanisms": "PLAIN,SCRAM-SHA-256",
            "aquifer_sasl_users_file": str(folder.root / "users"),
        }
        return await start_broker(node_id, **properties | more)

    return start


async def listed(node):
    async with KafkaWire(node.port("INTERNAL")) as wire:
        response = await wire.ask(ApiKey.METADATA, 1, {"topics": []})
    return [broker.node_id for broker in response.brokers]


async def in_use(node):
    await listed(node)
    await eventually(lambda: "established" in node.view.brokers[node.config.node_id].features)
    return node


async def differences(first, node_id=2):
    return "; ".join(
        await eventually(
            lambda: node_id in first.view.brokers and first.view.brokers[node_id].differences
        )
    )


def coordinators(node):
    return {node.services.placement.coordinator(f"g{n}").broker_id for n in range(50)}


@pytest.mark.parametrize(
    ("slip", "clause"),
    [
        ({"listeners": "OTHER://127.0.0.1:0,INTERNAL://127.0.0.1:0"}, "it has no listener CLIENT"),
        ({"protocol": "SASL_PLAINTEXT"}, "its listener CLIENT does not use SASL_SSL"),
        (
            {"advertised_listeners": f"CLIENT://{CLOSED_ADDRESS},INTERNAL://127.0.0.1:0"},
            "for listener CLIENT does not lead to that listener",
        ),
        ({"pair": CA.issue(host="elsewhere.test")}, "not for the advertised host"),
        ({"pair": NEW_CA.issue(), "trusted": (NEW_CA,)}, "is not from the CA 'old'"),
        ({"pair": Authority("old").issue()}, "fails its own trust store's check"),
        ({"listener_name_client_ssl_client_auth": "required"}, "requires a client certificate"),
        ({"sasl_enabled_mechanisms": "PLAIN"}, "CLIENT does not enable SCRAM-SHA-256"),
        ({"users": "alice=wonderland\n"}, "CLIENT lacks the user 'bob'"),
        ({"users": "alice=mirror\nbob=builder\n"}, "CLIENT lacks the user 'alice', or has another"),
    ],
    ids=lambda value: "" if isinstance(value, dict) else value,
)
async def test_a_broker_with_a_slip_never_gets_work(start, cluster_metadata, slip, clause):
    first, seen = await in_use(await start(1)), set()
    first.view.on_change(lambda _: seen.update(coordinators(first)))

    await start(2, **slip)

    assert clause in await differences(first)
    await cluster_metadata.create_topics(
        [
            NewTopic(name="alone", num_partitions=4, replication_factor=1),
            NewTopic(name="both", num_partitions=4, replication_factor=2),
        ]
    )
    await eventually(lambda: first.view.topic("both"))
    assert {info.replicas for info in first.view.topic("alone").partitions} == {(1,)}
    assert {info.leader for _, info in first.view.partitions()} == seen == {1}
    assert await listed(first) == [1]
    [finding] = difference_findings([*first.view.brokers.values()], [*first.view.topics.values()])
    assert (finding.subject, finding.is_error) == ("broker 2", False)
    assert clause in finding.cause


@pytest.mark.parametrize(
    "change",
    [
        {},
        {"listeners": "CLIENT://127.0.0.1:0,INTERNAL://127.0.0.1:0,OTHER://127.0.0.1:0"},
        {"users": USERS + "carol=singer\n"},
        {"sasl_enabled_mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512"},
        {"pair": NEW_CA.issue(), "trusted": (CA, NEW_CA)},
    ],
    ids="".join,
)
async def test_a_broker_that_offers_no_less_has_work_once_it_has_started(start, change):
    await in_use(await start(1))
    assert coordinators(await start(2, **change)) == {1, 2}


async def test_an_address_behind_a_proxy_counts_once_it_leads_to_the_broker(start):
    first = await in_use(await start(1))
    async with TcpProxy(first.port("CLIENT")) as proxy:
        added = await start(
            2, advertised_listeners=f"CLIENT://{proxy.address},INTERNAL://127.0.0.1:0"
        )
        assert "does not lead" in await differences(first)
        proxy.route_to(added.port("CLIENT"))
        await eventually(lambda: coordinators(first) == {1, 2})


async def test_an_address_that_no_broker_can_reach_may_be_for_another_network(start):
    with hold_port() as one, hold_port() as two:
        outside = "CLIENT://127.0.0.1:{},INTERNAL://127.0.0.1:0"
        await in_use(await start(1, advertised_listeners=outside.format(one.number)))
        added = await start(2, advertised_listeners=outside.format(two.number))
    assert coordinators(added) == {1, 2}


async def test_a_corrected_users_file_needs_no_restart_and_a_later_change_moves_nothing(
    start, tmp_path
):
    first = await in_use(await start(1))
    added = await start(2, users="alice=wonderland\n")
    assert "bob" in await differences(first)

    (tmp_path / "files-2" / "users").write_text(USERS)
    await eventually(lambda: coordinators(first) == {1, 2})

    (tmp_path / "files-2" / "users").write_text("carol=singer\n")
    await eventually(lambda: "carol" in added.services.security.users["CLIENT"].client_passwords)
    await asyncio.sleep(0.3)
    assert coordinators(first) == {1, 2}


async def test_a_wrong_login_between_brokers_holds_one_back(start):
    login = {"inter_broker_listener_name": "CLIENT", "aquifer_sasl_inter_broker_user": "alice"}
    first = await in_use(await start(1, **login))
    await start(2, users="alice=mirror\nbob=builder\n", **login)
    assert "refuse its login" in await differences(first)
    assert coordinators(first) == {1}


async def test_a_broker_that_has_crashed_and_still_has_its_lease_holds_nobody_back(
    start, cluster_metadata
):
    crashed = new_process(1, features=("established", "offers=CLIENT users"))
    await cluster_metadata.register_broker(crashed)
    assert 2 in coordinators(await start(2))


async def test_an_only_replica_keeps_its_leader(start, cluster_metadata):
    first = await in_use(await start(1))
    async with await start(2, stop=True):
        await cluster_metadata.create_topics(
            [NewTopic(name="t", assignments={0: (2,)}), NewTopic(name="u", assignments={0: (2, 1)})]
        )

    await start(2, sasl_enabled_mechanisms="PLAIN")

    await differences(first)
    await eventually(lambda: [info.leader for _, info in first.view.partitions()] == [2, 1])
    assert await listed(first) == [1, 2]
    [finding] = difference_findings([*first.view.brokers.values()], [first.view.topic("t")])
    assert (finding.is_error, finding.partitions) == (True, (("t", 0),))


async def test_brokers_that_no_client_has_used_all_serve_and_status_names_the_difference(start):
    await start(1)
    added = await start(2, sasl_enabled_mechanisms="PLAIN")
    assert coordinators(added) == {1, 2}
    [finding] = difference_findings([*added.view.brokers.values()], [])
    assert finding.subject == "broker 2"
    assert "does not enable SCRAM-SHA-256. It serves" in finding.cause


@pytest.mark.parametrize(("listener", "working"), [("CLIENT", {1, 2}), ("OTHER", {1})])
async def test_of_the_previous_release_only_the_listeners_names_are_known(
    start, cluster_metadata, listener, working
):
    host, port = CLOSED_ADDRESS.split(":")
    old = new_process(1, endpoints=(Endpoint(listener=listener, host=host, port=int(port)),))

    async def register_at_old_level():
        await cluster_metadata.rewrite(f"UPDATE cluster SET level = {previous_release.LEVEL:d}")
        return await cluster_metadata.register_broker(replace(old, level=previous_release.LEVEL))

    # The service may raise the level again before the old broker holds it back.
    await eventually(register_at_old_level)
    assert coordinators(await start(2)) == working


async def test_a_registration_does_not_depend_on_the_passwords(start):
    await start(1)
    view = (await start(2, users="carol=singer\n")).view
    assert set(view.brokers[1].features) == set(view.brokers[2].features)


def test_a_comparison_never_sends_the_same_bytes_for_a_password():
    passwords = {"CLIENT alice": "wonderland"}
    requests = {
        user_comparison._request(passwords, user_comparison._new_multiplier()) for _ in "ab"
    }
    responses = {user_comparison._response(min(requests), passwords) for _ in "ab"}
    assert len(requests) == len(responses) == 2


def test_every_password_is_mapped_to_the_curve_and_not_its_twist():
    prime = 2**255 - 19
    for number in range(64):
        x = int.from_bytes(bytes.fromhex(user_comparison._point("alice", str(number))), "little")
        assert pow(x**3 + 486662 * x**2 + x, prime // 2, prime) == 1
