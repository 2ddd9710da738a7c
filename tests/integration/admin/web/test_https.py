"""Beyond loopback, the console needs a sign-in and HTTPS, or the statement that the network is private."""

import pytest
from aquifer_admin.web.settings import parse_listen
from aquifer_core.errors import InvalidConfigurationError
from aquifer_rpc.settings import TlsClientSettings
from aquifer_rpc.tls.contexts import new_context
from aquifer_standalone.ports import hold_port
from fixtures.stack.console import running_console
from fixtures.tls_authority import Authority, TlsFolder


@pytest.fixture
def endpoints():
    with hold_port() as port:
        yield dict.fromkeys(("metadata", "manager", "storage"), f"127.0.0.1:{port.number}")


@pytest.mark.parametrize(
    ("has_sign_in", "has_https", "error"),
    [
        (
            False,
            False,
            "add --tls-ca, --token-file, --https-certificate, --https-key .*NETWORK=true",
        ),
        (False, True, "without a sign-in; add --tls-ca, --token-file "),
        (True, False, "plain HTTP; add --https-certificate, --https-key "),
        (True, True, "cannot listen on 192.0.2.1"),
    ],
)
async def test_an_address_beyond_loopback(
    endpoints, tls_authority, tmp_path, *, has_sign_in, has_https, error
):
    """This host does not have the address, so a console that passes the check fails to bind it."""
    options = {"listen": parse_listen("192.0.2.1:0")}
    if has_sign_in:
        (token := tmp_path / "token").write_text("t" * 32)
        options |= {"token_file": token, "tls": TlsClientSettings(ca_file=tls_authority.ca_file)}
    if has_https:
        options["https"] = (tls_authority.certificate_file, tls_authority.key_file)
    with pytest.raises(InvalidConfigurationError, match=error):
        async with running_console(endpoints, **options):
            pass


async def test_a_renewed_certificate_is_served_and_a_broken_one_is_not(
    endpoints, tmp_path, monkeypatch
):
    monkeypatch.setattr("aquifer_admin.web.https._RELOAD_INTERVAL_S", 0)
    old, new = Authority("old"), Authority("new")
    files = TlsFolder(tmp_path).write(old, pair=old.issue())
    https = (files.certificate_file, files.key_file)
    async with running_console(endpoints, https=https) as visitor:

        async def health(authority):
            trust = new_context(ca_pem=authority.certificate.decode())
            return (await visitor.open("/healthz", ssl=trust)).text

        assert visitor.url.startswith("https://")
        assert await health(old) == "ok"
        files.write(new, pair=new.issue())
        assert await health(new) == "ok"
        files.replace(files.key_file, old.issue().key)
        assert await health(new) == "ok"
