"""Reading an identity provider's keys from servers on loopback that behave badly."""

import asyncio
import base64
import hashlib
import json
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from aiohttp import web
from aquifer_broker.config.oauth import KeySource
from aquifer_broker.security.oauth import download, provider
from aquifer_broker.security.oauth.key_set import KeySet
from aquifer_broker.security.oauth.provider import ProviderKeys
from aquifer_core import __version__
from aquifer_core.errors import InvalidConfigurationError, UnavailableError
from fixtures.clients.tokens import SigningKey, key_set, segment
from fixtures.polling import eventually
from fixtures.spans import spans_of
from structlog.testing import capture_logs

OLD, NEW = SigningKey("ES256"), SigningKey("ES256")
HOUR_MS = 3_600_000


class Server:
    """Answers with `respond`, which at first publishes OLD."""

    def __init__(self):
        self.requests = 0
        self.publish(key_set(OLD))

    def publish(self, text, **options):
        async def respond(_request):
            return web.Response(text=text, **options)

        self.respond = respond

    async def handle(self, request):
        self.requests += 1
        self.agent = request.headers["User-Agent"]
        return await self.respond(request)


def source(url, **changes):
    usual = KeySource(url=url, refresh_ms=HOUR_MS, backoff_ms=HOUR_MS, backoff_max_ms=HOUR_MS)
    return replace(usual, **changes)


@asynccontextmanager
async def reading(server, *, tls=None, spacing_s=0.0, **changes):
    runner = web.ServerRunner(web.Server(server.handle, handler_cancellation=True))
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=tls).start()
        url = f"http{'s' if tls else ''}://127.0.0.1:{runner.addresses[0][1]}/keys?key=s3cret"
        keys = ProviderKeys(source(url, **changes), spacing_s=spacing_s, stale_s=0.0)
        async with keys.loop:
            await eventually(lambda: server.requests or keys.loop.failures_in_a_row)
            yield keys
    finally:
        await runner.cleanup()


async def test_unknown_key_ids_share_reads_that_are_spaced():
    server = Server()
    async with reading(server, spacing_s=3600) as keys:
        await keys.including(OLD.key_id)
        before = server.requests
        keys.spacing_s = 0.0
        await asyncio.gather(*(keys.including(f"made up {each}") for each in range(500)))
        assert server.requests <= before + 2

        before, keys.spacing_s = server.requests, 3600
        server.publish(key_set(NEW, OLD))
        waiting = [asyncio.create_task(keys.including(each)) for each in ("x", NEW.key_id)]
        await asyncio.sleep(0.2)
        assert server.requests == before
        assert OLD.key_id in (await keys.including(OLD.key_id)).ids
        keys.loop.wake()
        for each in await asyncio.gather(*waiting):
            assert NEW.key_id in each.ids
        assert server.requests == before + 1


async def test_the_periodic_read_drops_a_withdrawn_key():
    server = Server()
    async with reading(server, refresh_ms=10) as keys:
        await keys.including(OLD.key_id)
        server.publish(key_set(NEW))

        async def is_dropped():
            return OLD.key_id not in (await keys.including(None)).ids

        await eventually(is_dropped)


async def never(_request):
    await asyncio.Event().wait()


async def endless(request):
    response = web.StreamResponse()
    await response.prepare(request)
    while True:
        await response.write(b" " * 65_536)


@pytest.mark.parametrize(
    ("answer", "cause"),
    [
        ({"text": "", "status": 503}, "HTTP status 503"),
        ({"text": "", "status": 302, "headers": {"Location": "/keys"}}, "HTTP status 302"),
        ({"text": "<html>Sign in</html>"}, 'list of "keys"'),
        ({"text": '{"issuer": "the discovery document"}'}, 'list of "keys"'),
        ({"text": "[" * 100_000}, 'list of "keys"'),
        ({"text": json.dumps({"keys": [{}] * 1001})}, "1,001 keys exceed"),
        (endless, "exceed the limit of 1,048,576"),
        (never, "no answer within"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
async def test_a_bad_answer_is_a_finding_and_keeps_the_keys(answer, cause, monkeypatch):
    server, spans = Server(), spans_of(provider, monkeypatch)
    with capture_logs() as logs:
        async with reading(server) as keys:
            assert await keys.finding("broker 1") is None
            if callable(answer):
                server.respond = answer
            else:
                server.publish(**answer)
            if answer is never:
                monkeypatch.setattr(
                    download, "KEY_SET_READ", replace(download.KEY_SET_READ, most=0.1)
                )
            finding = await keys.finding("broker 1")
            assert cause in finding.cause
            assert not finding.is_error
            assert OLD.key_id in (await keys.including(OLD.key_id)).ids
            with pytest.raises(UnavailableError):
                await keys.including(NEW.key_id)
    assert {span.status.is_ok for span in spans} == {True, False}
    assert "s3cret" not in f"{finding} {logs} {[span.to_json() for span in spans]}"


async def test_a_set_without_usable_keys_withdraws_the_others():
    server = Server()
    async with reading(server) as keys:
        await keys.including(OLD.key_id)
        server.publish('{"keys": []}')
        assert (await keys.finding("broker 1")).is_error
        with pytest.raises(UnavailableError):
            await keys.including(OLD.key_id)


async def test_the_providers_certificate_is_verified(tls_authority):
    async with reading(Server(), tls=tls_authority.server) as keys:
        assert "certificate is not trusted" in (await keys.finding("broker 1")).cause
    trust = (("ssl.truststore.location", str(tls_authority.ca_file)),)
    async with reading(Server(), tls=tls_authority.server, trust=trust) as keys:
        assert await keys.finding("broker 1") is None


@pytest.mark.parametrize("content", [None, "", '{"keys": []}'])
def test_an_unusable_file_stops_the_start(tmp_path, content):
    file = tmp_path / "keys.json"
    if content is not None:
        file.write_text(content)
    with pytest.raises(InvalidConfigurationError, match=r"jwks\.endpoint\.url"):
        ProviderKeys(source(file.as_uri()))


def test_malformed_keys_are_skipped_and_private_members_ignored():
    changes = ({"x": 1}, {"x": "AA"}, {"kid": []}, {"crv": []}, {"kty": None}, {"key_ops": 1})
    broken = [None, 1, [], {"kty": "RSA", "n": "AA", "e": "AA"}, *(OLD.jwk(**c) for c in changes)]
    keys = KeySet(json.dumps({"keys": [*broken, NEW.jwk(private=True)]}).encode())
    assert keys.ids == {None, NEW.key_id}
    assert keys.key(NEW.key_id, "ES256").key == NEW.private.public_key()
    assert len(keys.skipped) == len(broken)


@pytest.mark.parametrize(("member", "algorithm"), [("x5t", "sha1"), ("x5t#S256", "sha256")])
@pytest.mark.parametrize("is_stated", [True, False])
async def test_a_new_key_is_found_by_its_certificates_thumbprint(member, algorithm, is_stated):
    def thumbprint(certificate):
        return segment(hashlib.new(algorithm, certificate).digest())

    def published(key, certificate):
        if is_stated:
            return key.jwk(**{member: thumbprint(certificate)})
        return key.jwk(x5c=[base64.b64encode(certificate).decode()])

    server, wanted = Server(), ((member, thumbprint(b"new")),)
    server.publish(json.dumps({"keys": [published(OLD, b"old")]}))
    async with reading(server) as keys:
        assert (await keys.including(None, wanted)).key(None, "ES256", wanted) is None
        server.publish(json.dumps({"keys": [published(OLD, b"old"), published(NEW, b"new")]}))
        found = await keys.including(None, wanted)
        assert found.key(None, "ES256", wanted).key == NEW.private.public_key()


async def test_a_skipped_key_is_logged_once_and_the_request_names_aquifer():
    server = Server()
    server.publish(json.dumps({"keys": [OLD.jwk(), NEW.jwk(kid="other", use="enc")]}))
    with capture_logs() as logs:
        async with reading(server) as keys:
            await keys.including("unknown")
            await keys.including("unknown")
    [entry] = (entry for entry in logs if entry["event"] == "signing_key_skipped")
    assert (entry["key_id"], "use" in entry["reason"]) == ("other", True)
    assert server.agent == f"aquifer/{__version__}"
