"""The console on a secured metadata service."""

from contextlib import AsyncExitStack, asynccontextmanager
from types import SimpleNamespace

import pytest
from aquifer_admin.web import visitors
from aquifer_metadata.app import running_server
from aquifer_rpc.settings import GrpcServerSettings, TlsClientSettings
from aquifer_standalone.ports import hold_port
from fixtures.metadata.metadata_service import metadata_settings
from fixtures.polling import eventually
from fixtures.stack.admin_command import AdminCommand
from fixtures.stack.console import running_console

ROLES = {"own": "viewer", "viewer": "viewer", "operator": "operator", "broker": "broker"}
TOKENS = {name: f"{name}-0123456789abcdef" for name in (*ROLES, "unknown")}


@pytest.fixture
def secured(metadata_dsn, tls_authority, tmp_path, monkeypatch):
    monkeypatch.setattr(visitors, "_RECHECK_S", 0.01)
    identities, own = tmp_path / "identities", tmp_path / "own.token"
    own.write_text(TOKENS["own"])

    def admit(*names):
        identities.write_text("".join(f"{n} {ROLES[n]} token:{TOKENS[n]}\n" for n in names))

    @asynccontextmanager
    async def start(*, has_identities=True):
        admit(*ROLES)
        grpc = GrpcServerSettings(
            tls={
                "certificate_file": tls_authority.certificate_file,
                "key_file": tls_authority.key_file,
            },
            auth={"identities_file": identities, "reload_interval_s": 0.05}
            if has_identities
            else None,
            drain_grace_s=0,
        )
        settings = metadata_settings(metadata_dsn).model_copy(update={"grpc": grpc})
        async with AsyncExitStack() as metadata, AsyncExitStack() as stack:
            port = (await metadata.enter_async_context(running_server(settings))).port
            closed = f"127.0.0.1:{stack.enter_context(hold_port()).number}"
            endpoints = {"metadata": f"127.0.0.1:{port}", "manager": closed, "storage": closed}
            tls = TlsClientSettings(ca_file=tls_authority.ca_file)
            async with running_console(endpoints, tls=tls, token_file=own) as visitor:
                yield SimpleNamespace(visitor=visitor, admit=admit, stop_metadata=metadata.aclose)

    return start


async def status_for(visitor, name):
    page = await visitor.open("/traces", headers={"Authorization": f"Bearer {TOKENS[name]}"})
    return page.status


async def sign_in(visitor, name, target="/topics", **options):
    form = {"token": f" {TOKENS[name]}\n", "next": target}
    return await visitor.open("/sign-in", "POST", data=form, allow_redirects=False, **options)


async def test_only_viewers_and_operators_see_pages(secured):
    async with secured() as site:
        visitor = site.visitor
        for path in ("/", "/topics", "/topics/a", "/groups", "/groups/a", "/traces", "/missing"):
            page = await visitor.open(path)
            assert (page.status, "127.0.0.1" in page.html) == (401, False)
        statuses = {name: await status_for(visitor, name) for name in TOKENS}
        assert statuses == {
            "own": 200,
            "viewer": 200,
            "operator": 200,
            "broker": 401,
            "unknown": 401,
        }

        refused = await sign_in(visitor, "unknown")
        assert (refused.status, TOKENS["unknown"] in refused.html) == (401, False)
        assert (
            await sign_in(visitor, "viewer", headers={"Sec-Fetch-Site": "cross-site"})
        ).status == 403
        assert (await sign_in(visitor, "viewer", "//example.com")).headers["Location"] == "/"
        accepted = await sign_in(visitor, "viewer")
        assert accepted.headers["Location"] == "/topics"
        cookie = accepted.headers["Set-Cookie"]
        assert ("HttpOnly" in cookie, TOKENS["viewer"] in cookie) == (True, False)
        overview = await visitor.until("/", "There are no topics yet", "No broker node")
        assert "Cannot read" not in overview.text
        await visitor.until("/groups", "There are no groups yet")

        await visitor.open("/sign-out", "POST")
        assert (await visitor.open(headers={"Cookie": cookie.partition(";")[0]})).status == 401


async def test_a_revoked_token_ends_its_sign_in_and_an_outage_ends_none(secured):
    async with secured() as site:
        visitor = site.visitor
        await sign_in(visitor, "viewer")
        site.admit("own", "operator")

        async def is_signed_out():
            return (await visitor.open("/traces")).status == 401

        await eventually(is_signed_out, interval_s=0.1)
        await sign_in(visitor, "operator")
        await site.stop_metadata()
        assert (await visitor.open("/traces")).status == 200
        assert await status_for(visitor, "own") == 200
        assert "cannot be checked" in (await sign_in(visitor, "viewer")).text


async def test_services_that_serve_every_token_admit_only_the_consoles_own(secured):
    async with secured(has_identities=False) as site:
        assert await status_for(site.visitor, "unknown") == 401
        assert await status_for(site.visitor, "own") == 200


async def test_the_command_needs_a_token_with_tls(tls_authority):
    outcome = await AdminCommand().run("console", f"--tls-ca={tls_authority.ca_file}")
    assert (outcome.code, "viewer's token" in outcome.err) == (2, True)
