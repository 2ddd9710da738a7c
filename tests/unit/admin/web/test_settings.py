"""The console's options, and the Host check that follows from them."""

import pytest
from aquifer_admin.output.errors import UsageError
from aquifer_admin.web.guards import is_allowed_host
from aquifer_admin.web.settings import (
    DEFAULT_LISTEN,
    ConsoleSettings,
    parse_address,
    parse_hosts,
    parse_listen,
    parse_viewer,
)


@pytest.mark.parametrize(
    ("listen", "header", "is_allowed"),
    [
        (DEFAULT_LISTEN, "127.0.0.1:7900", True),
        (DEFAULT_LISTEN, "LOCALHOST:8080", True),
        (DEFAULT_LISTEN, "[::1]:7900", True),
        (DEFAULT_LISTEN, "console.example.com.", True),
        (DEFAULT_LISTEN, "192.0.2.1:7900", False),
        (DEFAULT_LISTEN, "localhost.example.com", False),
        (DEFAULT_LISTEN, "127.0.0.1.example.com", False),
        (DEFAULT_LISTEN, "example.com@localhost", False),
        (DEFAULT_LISTEN, "", False),
        ("0.0.0.0:7900", "192.0.2.1:7900", True),
        ("0.0.0.0:7900", "other.example.com:7900", False),
        (":7900", "[2001:db8::1]:7900", True),
        (":7900", "other.example.com:7900", False),
        ("ops.example.com:7900", "ops.example.com:7900", True),
    ],
)
def test_the_host_check(listen, header, is_allowed):
    hosts = parse_hosts(["a, Console.example.com:443", ""])
    settings = ConsoleSettings(listen=parse_listen(listen), allowed_hosts=hosts)
    assert is_allowed_host(header, settings) == is_allowed


@pytest.mark.parametrize("text", ["", "7900", ":7900", "host", "host:65536", "::1:7900", "a b:1"])
def test_an_invalid_address_is_refused(text):
    with pytest.raises(UsageError, match="--listen takes HOST:PORT"):
        parse_address("--listen", text)


@pytest.mark.parametrize("text", ["*", "*.example.com", "https://example.com"])
def test_an_allowed_host_is_a_whole_name(text):
    with pytest.raises(UsageError, match="--allow-host"):
        parse_hosts([text])


@pytest.mark.parametrize("text", ["javascript:alert(1)", "jaeger:16686", "http://a:secret@jaeger/"])
def test_a_trace_viewer_is_an_http_url_without_credentials(text):
    with pytest.raises(UsageError, match="--trace-viewer") as raised:
        parse_viewer(text)
    assert "secret" not in str(raised.value)
