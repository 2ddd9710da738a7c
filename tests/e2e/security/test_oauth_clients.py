"""Java, librdkafka and franz-go sign in with tokens of a real OpenID provider."""

import asyncio
import itertools
import os
import time
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
from aquifer_broker.config.keys.security_keys import AUTHORIZER
from fixtures.clients.bearer_login import OAUTH_MODULE, PACKAGE, oauth_properties
from fixtures.clients.kafka_security import User, acl
from fixtures.clients.openid_provider import CLIENT_SECRETS
from matrix.libraries import current_libraries

LIFETIME_S = 5
ANSWER_S = 120


def sign_in_settings(provider):
    """The variables of each library's driver."""
    secret = CLIENT_SECRETS["alice"]
    common = {
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "OAUTHBEARER",
        "sasl.oauthbearer.token.endpoint.url": provider.token_url,
    }
    java = common | {
        "sasl.login.callback.handler.class": f"{PACKAGE}.OAuthBearerLoginCallbackHandler",
        "sasl.jaas.config": f'{OAUTH_MODULE} clientId="alice" clientSecret="{secret}";',
    }
    librdkafka = common | {
        "sasl.oauthbearer.method": "oidc",
        "sasl.oauthbearer.client.id": "alice",
        "sasl.oauthbearer.client.secret": secret,
    }
    return {
        "java-4": {
            "CLIENT_PROPERTIES": "\n".join(map("=".join, java.items())),
            "JAVA_TOOL_OPTIONS": f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={provider.token_url}",
        },
        "librdkafka": {"CLIENT_PROPERTIES": "\n".join(map("=".join, librdkafka.items()))},
        "franz-go": {"OAUTH_TOKEN_URL": provider.token_url.replace("//", f"//alice:{secret}@")},
    }


@asynccontextmanager
async def producer(library, variables, port, log):
    """Yields a function that sends a record and waits for its acknowledgement."""
    with log.open("wb") as errors:
        process = await asyncio.create_subprocess_exec(
            *library.argv,
            f"127.0.0.1:{port}",
            env=os.environ | library.environment | variables,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=errors,
        )
    numbers = itertools.count()

    async def send():
        value = next(numbers)
        process.stdin.write(f"send\tp\t0\t{value}\n".encode())
        async with asyncio.timeout(ANSWER_S):
            while (line := await process.stdout.readline()) and b"\tp\t" not in line:
                pass  # Java logs here too.
        assert line.decode() == f"acked\tp\t{value}\t\n", f"{library.name}: {log.read_text()}"

    try:
        process.stdin.write(f"producer\tp\t{library.name}\t{library.name}\t\n".encode())
        yield send
    finally:
        if process.returncode is None:
            process.kill()
        await process.communicate()


@pytest.mark.wide
@pytest.mark.timeout(900)
async def test_producers_outlast_their_tokens_and_a_key_rotation(
    openid_provider, start_broker, tmp_path
):
    provider, settings = openid_provider, sign_in_settings(openid_provider)
    libraries = [each for each in await current_libraries() if each.name in settings]
    assert len(libraries) == len(settings)
    provider.configure(lifetime_s=LIFETIME_S)
    broker = await start_broker(
        **oauth_properties(provider.jwks_url, provider.issuer),
        authorizer_class_name=AUTHORIZER,
        super_users="User:admin",
    )
    port = broker.port("PLAINTEXT")
    await User(port).set_acls(acl("alice", "write topic *"))
    for each in libraries:
        await User(port).create(each.name)

    async def outlast_the_tokens(send):
        """A session ends with its token, so the last record needs one that is issued from now on."""
        expired_s = time.time() + LIFETIME_S + 1
        while time.time() < expired_s:
            await send()
            await asyncio.sleep(0.05)
        await send()

    async with AsyncExitStack() as running:
        senders = [
            await running.enter_async_context(
                producer(each, settings[each.name], port, tmp_path / f"{each.name}.log")
            )
            for each in libraries
        ]
        await asyncio.gather(*(send() for send in senders))
        await asyncio.gather(*map(outlast_the_tokens, senders))
        reads = provider.requests("/jwks")
        provider.rotate()
        await asyncio.gather(*map(outlast_the_tokens, senders))
    assert provider.requests("/jwks") == reads + 1
