"""The OAuth login of Kafka clients, against answers that a real provider does not give on demand."""

import asyncio
import json
import threading
import time
from base64 import b64decode
from dataclasses import replace

import pytest
from aquifer_client.kafka_oauth.tokens import token_source
from aquifer_client.kafka_security import librdkafka_security, security_arguments
from aquifer_core import __version__
from aquifer_core.errors import InvalidConfigurationError, UnauthenticatedError, UnavailableError
from fixtures.clients.tokens import SigningKey
from fixtures.closed_port import CLOSED_ADDRESS
from fixtures.http_stub import http_stub

SECRET = "Tr0ub+4dor"
PREFIX = "sasl.oauthbearer."
URL = f"{PREFIX}token.endpoint.url"
KAFKA = "org.apache.kafka.common.security.oauthbearer"
JAAS = {
    "sasl.jaas.config": (
        f'{KAFKA}.OAuthBearerLoginModule required clientId="app" clientSecret="{SECRET}" scope="a '
        'b" extension_pool="p";'
    )
}
CLIENT = {
    f"{PREFIX}client.credentials.client.id": "app",
    f"{PREFIX}client.credentials.client.secret": SECRET,
    f"{PREFIX}scope": "a b",
}


@pytest.fixture(autouse=True)
def _no_shared_tokens():
    token_source.cache_clear()


def properties(url, more=JAAS):
    return {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER", URL: url} | more


def source(url, more=JAAS):
    return security_arguments(properties(url, more))["sasl_oauth_token_provider"]


def granted(value="token"):
    return 200, json.dumps({"access_token": value, "expires_in": 1000})


def age(tokens, seconds):
    last = tokens._token
    tokens._token = replace(
        last, received_at=last.received_at - seconds, expires_at=last.expires_at - seconds
    )


@pytest.mark.parametrize(
    ("more", "login"),
    [
        (
            JAAS
            | {
                "sasl.login.callback.handler.class": f"{KAFKA}.secured.OAuthBearerLoginCallbackHandler"
            },
            f"app:{SECRET}",
        ),
        (
            CLIENT | {"sasl.jaas.config": "M required clientId=x clientSecret=y scope=z;"},
            f"app:{SECRET}",
        ),
        (
            CLIENT
            | {
                f"{PREFIX}header.urlencode": "true",
                f"{PREFIX}jwt.retriever.class": f"{KAFKA}.ClientCredentialsJwtRetriever",
            },
            "app:Tr0ub%2B4dor",
        ),
        (
            {
                f"{PREFIX}method": "oidc",
                f"{PREFIX}client.id": "a",
                f"{PREFIX}client.secret": "b",
                f"{PREFIX}scope": "a%20b",
            },
            "a:b",
        ),
    ],
    ids=["jaas", "properties win", "encoded", "librdkafka"],
)
async def test_each_spelling_of_the_client(more, login):
    with http_stub(lambda _: granted()) as (url, requests):
        assert await source(url, more).token() == "token"
    [request] = requests
    assert b64decode(request.headers["Authorization"].removeprefix("Basic ")).decode() == login
    assert request.body == b"grant_type=client_credentials&scope=a%20b"
    assert request.headers["User-Agent"] == f"aquifer/{__version__}"


async def test_all_clients_share_a_token_and_keep_it_through_an_outage():
    answers = iter([granted("first"), (503, ""), (503, ""), granted("second"), granted("third")])
    with http_stub(lambda _: next(answers)) as (url, requests):
        tokens, callback = source(url), librdkafka_security(properties(url))["oauth_cb"]
        assert await asyncio.gather(tokens.token(), source(url).token()) == ["first"] * 2
        assert (callback("")[::3], len(requests)) == (("first", {"pool": "p"}), 1)
        age(tokens, 800)
        assert (await tokens.token(), len(requests)) == ("first", 2)
        age(tokens, 200)
        with pytest.raises(UnavailableError, match="HTTP 503"):
            await tokens.token()
        assert callback("")[0] == "second"
        tokens.discard()
        assert await tokens.token() == "third"


def test_librdkafka_keeps_its_own_method():
    given = properties("http://127.0.0.1:1", CLIENT | {f"{PREFIX}method": "oidc"})
    assert librdkafka_security(given) == given


@pytest.mark.parametrize(
    ("answer", "kind", "message"),
    [
        (
            (401, json.dumps({"error": "invalid_client", "error_description": SECRET})),
            UnauthenticatedError,
            "invalid_client.*urlencode",
        ),
        ((302, ""), InvalidConfigurationError, "HTTP 302"),
        ((200, "<html>"), InvalidConfigurationError, "no access token"),
        (granted(f"{SECRET}\x01x=y"), InvalidConfigurationError, "no access token"),
        ((429, "[]"), UnavailableError, "HTTP 429"),
    ],
    ids=range(5),
)
async def test_a_failure_has_its_cause_and_no_secret(answer, kind, message):
    with http_stub(lambda _: answer) as (url, _), pytest.raises(kind, match=message) as raised:
        await source(url).token()
    assert SECRET not in raised.value.message


async def test_a_silent_or_absent_provider_is_unavailable():
    done = threading.Event()
    with http_stub(lambda _: done.wait(60) and (503, "")) as (url, _):
        with pytest.raises(UnavailableError, match=r"no response in 0\.1 s"):
            await source(url).token(0.1)
        done.set()
    with pytest.raises(UnavailableError, match="Connection refused"):
        await source(f"http://{CLOSED_ADDRESS}").token()


async def test_the_jaas_options_name_the_providers_authority(tls_authority):
    async def serve(reader, writer):
        await reader.readuntil(b"client_credentials")
        writer.write(b"HTTP/1.0 200 OK\r\n\r\n" + granted()[1].encode())
        writer.close()

    async with await asyncio.start_server(
        serve, "127.0.0.1", 0, ssl=tls_authority.server
    ) as server:
        url = f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        with pytest.raises(UnauthenticatedError, match="not trusted"):
            await source(url).token()
        trust = f'M required ssl.truststore.location="{tls_authority.ca_file}";'
        assert await source(url, CLIENT | {"sasl.jaas.config": trust}).token() == "token"


async def test_a_token_in_a_file(tmp_path):
    file, key = tmp_path / "a token", SigningKey("ES256")
    tokens = source(file.as_uri(), {})
    with pytest.raises(InvalidConfigurationError, match="No such file"):
        await tokens.token()
    file.write_text(key.sign(exp=1))
    with pytest.raises(UnauthenticatedError, match="has expired"):
        await tokens.token()
    token = key.sign(exp=(expiry := int(time.time()) + 1000))
    file.write_text(f"{token}\n")
    assert tokens()[:2] == (token, pytest.approx(expiry, abs=0.01))


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({URL: ""}, "endpoint.url is missing"),
        ({URL: f"https://app:{SECRET}@127.0.0.1/token"}, "without a user or password"),
        ({URL: "127.0.0.1/token"}, "must be an https:"),
        ({URL: "http://127.0.0.1:x"}, "must be an https:"),
        ({"sasl.jaas.config": "M required clientId=a;"}, "client.secret is missing"),
        ({"sasl.login.callback.handler.class": "a.Handler"}, "names Java code"),
        ({f"{PREFIX}jwt.retriever.class": f"{KAFKA}.JwtBearerJwtRetriever"}, "names Java code"),
        ({f"{PREFIX}assertion.file": "a"}, "use a client secret"),
        ({f"{PREFIX}extensions": "auth=x"}, "invalid SASL extension"),
        ({f"{PREFIX}scopes": "a"}, "scopes is not supported"),
    ],
)
def test_invalid_properties(change, message):
    with pytest.raises(InvalidConfigurationError, match=message) as raised:
        security_arguments(properties("http://127.0.0.1:1") | change)
    assert SECRET not in raised.value.message
