"""Sign-in with tokens at a running broker."""

import json
import time

import pytest
from aquifer_broker.protocol.versions import ApiKey
from aquifer_broker.security.mechanisms import log_in
from fixtures.clients.bearer_login import (
    ACCEPTED,
    CLOSED,
    REFUSED,
    Samples,
    first_message,
    is_served,
    oauth_properties,
    sign_in,
    verdict,
    verdicts,
)
from fixtures.clients.tokens import SigningKey, key_set
from fixtures.http_stub import http_stub
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually
from fixtures.stack.admin_command import AdminCommand
from structlog.testing import capture_logs

KEY = SigningKey("ES256")
REAUTH = "listener.name.plaintext.{}.connections.max.reauth.ms"


@pytest.fixture
def keys_file(tmp_path):
    file = tmp_path / "the keys.json"
    file.write_text(key_set(KEY))
    return file


@pytest.fixture
def start(start_broker, keys_file):
    async def started(**more):
        broker = await start_broker(**oauth_properties(keys_file.as_uri()) | more)
        return broker.port("PLAINTEXT")

    return started


async def test_each_token_gets_its_verdict_and_none_is_logged(start, keys_file):
    samples = Samples()
    keys_file.write_text(json.dumps({"keys": samples.published}))
    accepted, refused = samples.accepted(), samples.refused()
    port = await start()
    with capture_logs() as logs:
        found = await verdicts(port, accepted | refused)
    assert found == dict.fromkeys(accepted, ACCEPTED) | dict.fromkeys(refused, REFUSED)
    logged = str(logs)
    assert "the token has expired" in logged
    for token in (each for each in (accepted | refused).values() if isinstance(each, str)):
        assert not any(part[:20] in logged for part in token.split(".") if len(part) >= 20)


async def test_a_session_ends_with_its_token_unless_it_is_renewed(start):
    port, expires_s = await start(), time.time() + 1
    async with KafkaWire(port) as idle, KafkaWire(port) as renewed:
        for wire in (idle, renewed):
            response = await sign_in(wire, KEY.sign(iat=0, exp=expires_s))
            assert not response.error_code
            assert response.session_lifetime.total_seconds() <= 1
        assert not (await sign_in(renewed, KEY.sign())).error_code
        await eventually(lambda: time.time() > expires_s + 0.1)
        assert not await is_served(idle)
        assert await is_served(renewed)


async def test_each_mechanism_has_its_own_longest_session(start):
    port = await start(
        **{"connections.max.reauth.ms": "60000", REAUTH.format("oauthbearer"): "90000"}
    )
    async with KafkaWire(port) as wire:
        assert (await sign_in(wire, KEY.sign())).session_lifetime.total_seconds() == 90
    async with KafkaWire(port) as wire:
        assert await log_in(wire.ask, "PLAIN", "admin", "s3cret-admin") == 60_000


async def test_a_refused_token_cannot_be_followed_by_a_request_or_another_token(start):
    port, expired = await start(), KEY.sign(iat=0, exp=1)

    async def challenged(wire):
        await wire.ask(ApiKey.SASL_HANDSHAKE, 1, {"mechanism": "OAUTHBEARER"})
        await wire.ask(ApiKey.SASL_AUTHENTICATE, 2, {"auth_bytes": first_message(expired)})

    async with KafkaWire(port) as wire:
        await sign_in(wire, KEY.sign())
        await challenged(wire)
        assert not await is_served(wire)
    async with KafkaWire(port) as wire:
        await challenged(wire)
        second = {"auth_bytes": first_message(KEY.sign())}
        response = await wire.ask(ApiKey.SASL_AUTHENTICATE, 2, second)
        assert response.error_message == "Authentication failed: the token has expired"
        assert not await is_served(wire)


async def test_the_size_of_a_token_is_limited_also_in_a_session(start):
    port, large = await start(), KEY.sign(groups="g" * 20_000)
    assert await verdict(port, large) == CLOSED
    async with KafkaWire(port) as wire:
        await sign_in(wire, KEY.sign())
        assert (await sign_in(wire, large)).error_code.name == "sasl_authentication_failed"


async def test_the_first_handshake_version_takes_a_bare_message(start):
    async with KafkaWire(await start()) as wire:
        await wire.ask(ApiKey.SASL_HANDSHAKE, 0, {"mechanism": "OAUTHBEARER"})
        await wire.send_bytes(first_message(KEY.sign()))
        assert await wire.receive_bytes() == b""
        assert await is_served(wire)


async def test_claim_names_skew_and_waivers_apply(start):
    port = await start(
        **{
            "sasl.oauthbearer.sub.claim.name": "client_id",
            "sasl.oauthbearer.scope.claim.name": "scp",
            "sasl.oauthbearer.clock.skew.seconds": "0",
            "sasl.oauthbearer.expected.audience": "",
            "sasl.oauthbearer.allow.unverified.audience": "true",
        }
    )
    tokens = {
        "valid": KEY.sign(client_id="app", sub=7, aud="mail", scope=""),
        "only sub": KEY.sign(),
        "blank scope": KEY.sign(client_id="app", scp=" "),
        "just expired": KEY.sign(client_id="app", iat=0, exp=time.time() - 1),
        "endless": KEY.sign(client_id="app", exp=float("inf")),
    }
    assert await verdicts(port, tokens) == dict.fromkeys(tokens, REFUSED) | {"valid": ACCEPTED}


async def test_a_replaced_file_adds_and_withdraws_keys(start, keys_file):
    port, new = await start(), SigningKey("ES256")
    keys_file.write_text(key_set(new))
    assert await verdict(port, new.sign()) == ACCEPTED
    assert await verdict(port, KEY.sign()) == REFUSED


@pytest.mark.wide
async def test_an_outage_of_the_provider_stops_only_tokens_with_unknown_keys(
    openid_provider, start_broker
):
    provider = openid_provider
    token = provider.token()
    provider.configure(is_up=False)
    broker = await start_broker(**oauth_properties(provider.jwks_url, provider.issuer))
    port, security = broker.port("PLAINTEXT"), broker.services.security
    # Clients retry after a disconnect, but not after a refusal.
    assert await verdict(port, token) == CLOSED
    [finding] = await security.findings("broker 1")
    assert (finding.code, finding.is_error) == ("provider_unreachable", True)

    provider.configure(is_up=True)

    async def is_accepted():
        return await verdict(port, token) == ACCEPTED

    await eventually(is_accepted)
    assert await security.findings("broker 1") == []
    async with KafkaWire(port) as session:
        await sign_in(session, token)
        provider.rotate()
        with_new_key = provider.token()
        provider.configure(is_up=False)
        assert await verdict(port, with_new_key) == CLOSED
        [finding] = await security.findings("broker 1")
        assert (finding.code, finding.is_error) == ("provider_unreachable", False)
        assert await is_served(session)
        assert not (await sign_in(session, token)).error_code
        assert await verdict(port, token) == ACCEPTED


async def test_status_reports_the_provider_before_any_token_is_refused(coordinated_cluster):
    cluster, answers = coordinated_cluster, [(200, key_set(KEY))]
    with http_stub(lambda _: answers[-1]) as (url, _):
        await cluster.start(1, **oauth_properties(f"{url}/keys"))
        [keys] = cluster.any.services.security.oauth.providers.values()
        keys.stale_s = keys.spacing_s = 0
        assert await verdict(cluster.any.port("PLAINTEXT"), KEY.sign()) == ACCEPTED
        answers.append((503, ""))
        status = await AdminCommand(**cluster.endpoints).json("status")
    [finding] = (each for each in status["findings"] if each["code"] == "provider_unreachable")
    assert (finding["subject"], finding["severity"]) == ("broker 1", "warning")
    assert f"{url}/keys: it answered with HTTP status 503" in finding["cause"]


async def test_tokens_work_beside_a_users_file(start, tmp_path):
    users = tmp_path / "users.properties"
    users.write_text("alice=her-password\n")
    samples = Samples()
    (tmp_path / "the keys.json").write_text(json.dumps({"keys": samples.published}))
    name, token = next(iter(samples.accepted().items()))

    port = await start(**{"aquifer.sasl.users.file": str(users)})

    assert await verdicts(port, {name: token}) == {name: ACCEPTED}
