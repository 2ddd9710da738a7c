"""The same tokens at the broker node and at Apache Kafka. docs/reference/compatibility.md lists the differences."""

import json
import time

import pytest
from aquifer_standalone.kafka.cluster import KafkaSettings
from aquifer_standalone.supervisor import Supervisor
from fixtures.apache_kafka.secured import KafkaWithListeners
from fixtures.clients.bearer_login import (
    ACCEPTED,
    CLOSED,
    REFUSED,
    Samples,
    is_served,
    oauth_properties,
    sign_in,
    verdict,
    verdicts,
)
from fixtures.clients.tokens import SigningKey
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually

pytestmark = pytest.mark.wide


async def sessions(port, provider):
    """How long a token's session lasts, and what ends it."""
    now, seen = int(time.time()), {}

    def token(**claims):
        return provider.keys[0].sign(iss=provider.issuer, iat=now - 60, **claims)

    for name, lifetime_s in (("token", 1800), ("max.reauth.ms", 9 * 3600), ("skew", -1)):
        async with KafkaWire(port) as wire:
            response = await sign_in(wire, token(exp=now + lifetime_s))
            half_hours = round(response.session_lifetime.total_seconds() / 1800)
            seen[name] = response.error_code.name, half_hours, await is_served(wire)
    for user in ("alice", "bob"):
        async with KafkaWire(port) as wire:
            await sign_in(wire, token())
            again = await sign_in(wire, token(sub=user))
            seen[f"again as {user}"] = again.error_code.name, await is_served(wire)
    return seen


@pytest.mark.timeout(600)
async def test_verdicts_match_apache_kafka(
    kafka_installation, openid_provider, start_broker, tmp_path
):
    samples, provider, file = Samples(), openid_provider, tmp_path / "keys.json"
    file.write_text(json.dumps({"keys": samples.published}))
    shared = (
        oauth_properties(file.as_uri(), listener="samples")
        | oauth_properties(provider.jwks_url, provider.issuer, "provider")
        | {
            "listener.security.protocol.map": (
                "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SAMPLES:SASL_PLAINTEXT,PROVIDER:SASL_PLAINTEXT"
            ),
            "listener.name.provider.oauthbearer.connections.max.reauth.ms": "7200000",
        }
    )
    allowed = (
        f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={file.as_uri()},{provider.jwks_url}"
    )
    jvm = ("-Xmx384m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", allowed)
    kafka = KafkaWithListeners(
        KafkaSettings(installation=kafka_installation, properties=shared, jvm=jvm),
        tmp_path,
        ("SAMPLES", "PROVIDER"),
    )
    node = await start_broker(**shared, listeners="SAMPLES://127.0.0.1:0,PROVIDER://127.0.0.1:0")

    async with Supervisor(kafka.specs(), data_dir=tmp_path):
        await eventually(lambda: verdict(kafka.port("SAMPLES"), "ready"))
        differing = samples.only_kafka_accepts()
        accepted, refused = samples.accepted(), samples.refused()
        tokens = accepted | refused | {name: token for name, (token, _) in differing.items()}
        same = dict.fromkeys(accepted, ACCEPTED) | dict.fromkeys(refused, REFUSED)
        theirs = await verdicts(kafka.port("SAMPLES"), tokens)
        ours = await verdicts(node.port("SAMPLES"), tokens)
        assert theirs == same | dict.fromkeys(differing, ACCEPTED) | {"another scheme": CLOSED}
        assert ours == same | {name: expected for name, (_, expected) in differing.items()}

        issued = {"issued": provider.token(), "foreign": SigningKey().sign(iss=provider.issuer)}
        provider.configure(audience="mail")
        issued["for another application"] = provider.token()
        for broker in (kafka, node):
            found = await verdicts(broker.port("PROVIDER"), issued)
            assert found == dict.fromkeys(issued, REFUSED) | {"issued": ACCEPTED}
            assert await sessions(broker.port("PROVIDER"), provider) == {
                "token": ("none", 1, True),
                "max.reauth.ms": ("none", 4, True),
                "skew": ("none", 0, False),
                "again as alice": ("none", True),
                "again as bob": ("sasl_authentication_failed", False),
            }
