"""Which addresses a server listens on."""

import errno
import socket
from contextlib import ExitStack

import pytest
from aquifer_rpc.process.sockets import listening_sockets
from fixtures.ipv6 import needs_ipv6


async def bound(host: str, port: int = 0) -> dict[str, int]:
    with ExitStack() as stack:
        sockets = map(stack.enter_context, await listening_sockets(host, port))
        return dict(each.getsockname()[:2] for each in sockets)


@needs_ipv6
@pytest.mark.parametrize(
    ("host", "addresses"),
    [("", {"0.0.0.0", "::"}), ("127.0.0.1", {"127.0.0.1"}), ("::1", {"::1"})],
)
async def test_every_address_of_a_host_has_the_same_port(host, addresses):
    found = await bound(host)
    assert set(found) == addresses
    assert len(set(found.values())) == 1


@needs_ipv6
async def test_a_port_that_is_taken_in_one_family_is_refused():
    with (
        socket.create_server(("::1", 0), family=socket.AF_INET6) as taken,
        pytest.raises(OSError, match="in use"),
    ):
        await bound("", taken.getsockname()[1])


@pytest.mark.parametrize(
    ("failures", "addresses"),
    [
        ([errno.EAFNOSUPPORT], {"0.0.0.0"}),
        pytest.param([errno.EADDRINUSE] * 2, {"0.0.0.0", "::"}, marks=needs_ipv6),
    ],
)
async def test_a_missing_family_is_skipped_and_a_clash_gets_another_port(
    monkeypatch, failures, addresses
):
    create, left = socket.create_server, list(failures)

    def failing(address, *, family, backlog):
        if family == socket.AF_INET6 and left:
            raise OSError(left.pop(), "refused")
        return create(address, family=family, backlog=backlog)

    monkeypatch.setattr(socket, "create_server", failing)
    assert set(await bound("")) == addresses
