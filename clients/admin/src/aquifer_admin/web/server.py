"""Builds the web application and runs it."""

import asyncio
import logging
import os
import signal
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from aiohttp import web
from aiohttp.http import HttpProcessingError
from aquifer_core.bounds.console import CONSOLE_CONNECTIONS, CONSOLE_REQUEST
from aquifer_core.errors import InvalidConfigurationError
from aquifer_rpc.auth.exposure import is_loopback
from aquifer_rpc.auth.private_network import require_private_network
from aquifer_rpc.process.load_meter import LoadMeter
from aquifer_rpc.process.sockets import listening_sockets
from aquifer_rpc.process.supervised import SupervisedLoop
from aquifer_rpc.telemetry.findings import FindingsGauge
from opentelemetry.metrics import get_meter_provider
from opentelemetry.sdk.metrics import MeterProvider

from aquifer_admin.services.connection import Session
from aquifer_admin.traces.client import TraceQueries
from aquifer_admin.web import guards, sign_in
from aquifer_admin.web.https import https_context
from aquifer_admin.web.pages import groups, links, overview, topic, traces, trash
from aquifer_admin.web.queries import Queries
from aquifer_admin.web.settings import Address, ConsoleSettings
from aquifer_admin.web.site import SITE, Site
from aquifer_admin.web.templating import load_templates
from aquifer_admin.web.visitors import Visitors

_STOP_S: Final = 1.0
_STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)


@asynccontextmanager
async def serving(session: Session, settings: ConsoleSettings) -> AsyncIterator[str]:
    """Serves the console in the block, and yields its URL. No service has to be up.

    Raises:
        InvalidConfigurationError: the address cannot be listened on or would be exposed, or a
            credential cannot be read.
    """
    _check_exposure(settings, has_sign_in=session.options.token_file is not None)
    tls = https_context(*settings.https) if settings.https else None
    # This opens the metadata channel, so that a bad TLS file fails the start and not each page.
    metadata, token_file = session.metadata, session.options.token_file
    async with AsyncExitStack() as stack:
        collector = None
        if settings.collector:
            traces = TraceQueries(settings.collector, token_file=token_file)
            collector = await stack.enter_async_context(traces)
        site = Site(
            settings=settings,
            queries=await stack.enter_async_context(Queries(session, settings.prices)),
            collector=collector,
            visitors=None if token_file is None else Visitors(metadata, token_file),
            templates=load_templates(),
        )
        runner = web.AppRunner(
            _application(site), access_log=None, logger=_server_log(), shutdown_timeout=_STOP_S
        )
        await runner.setup()
        stack.push_async_callback(runner.cleanup)
        sockets = await _sockets(settings.listen)
        for listening in sockets:
            server = await asyncio.get_running_loop().create_server(
                partial(_admit, runner), sock=listening, ssl=tls
            )
            stack.callback(server.close)
        address = replace(settings.listen, port=sockets[0].getsockname()[1])
        # This fills the cache, or on a large cluster the first visitor would wait for every query.
        warming = asyncio.create_task(overview.read(site.queries))
        stack.callback(warming.cancel)
        # If metrics are exported, they include the console's load and the overview's findings.
        if isinstance(get_meter_provider(), MeterProvider):
            await stack.enter_async_context(LoadMeter("console"))
            gauge = FindingsGauge()

            async def record() -> None:
                gauge.record((await overview.read(site.queries))["findings"])

            await stack.enter_async_context(
                SupervisedLoop("console findings", record, interval_s=60)
            )
        yield _url("https" if tls else "http", address)


@contextmanager
def stop_signal() -> Iterator[asyncio.Event]:
    """An event that SIGINT and SIGTERM set."""
    loop, stopped = asyncio.get_running_loop(), asyncio.Event()
    for number in _STOP_SIGNALS:
        loop.add_signal_handler(number, stopped.set)
    try:
        yield stopped
    finally:
        for number in _STOP_SIGNALS:
            loop.remove_signal_handler(number)


def _check_exposure(settings: ConsoleSettings, *, has_sign_in: bool) -> None:
    """Refuses to expose the console to other hosts without both HTTPS and a sign-in.

    `require_private_network` allows it if the operator has declared the network private.
    """
    if is_loopback(settings.listen.host) or (has_sign_in and settings.https):
        return
    missing_options = [] if has_sign_in else ["--tls-ca", "--token-file"]
    missing_options += [] if settings.https else ["--https-certificate", "--https-key"]
    risk = "take tokens over plain HTTP" if has_sign_in else "show every page without a sign-in"
    require_private_network(
        "--listen",
        f"at {settings.listen}, other hosts reach the console, which would {risk}",
        f"add {', '.join(missing_options)} (docs/operate/console.md), listen on 127.0.0.1",
    )


def _application(site: Site) -> web.Application:
    app = web.Application(
        middlewares=[guards.check_host, guards.show_errors, sign_in.require_token],
        client_max_size=CONSOLE_REQUEST.most,
    )
    app[SITE] = site
    app.on_response_prepare.append(guards.add_headers)
    app.router.add_get("/healthz", _health)
    app.router.add_static("/static", Path(__file__).with_name("static"))
    for page in (overview, topic, groups, links, trash, traces):
        app.add_routes(page.routes)
    if site.visitors is not None:
        app.add_routes(sign_in.routes)
    return app


async def _health(_: web.Request) -> web.Response:
    return web.Response(text="ok\n")


def _admit(runner: web.AppRunner) -> web.RequestHandler:
    """Returns the handler for a new connection, after closing the oldest ones if the limit is reached.

    Idle connections therefore cannot lock visitors out.
    """
    assert runner.server is not None
    connected = [each for each in runner.server.connections if each.transport is not None]
    excess = max(0, len(connected) + 1 - CONSOLE_CONNECTIONS.most)  # Counts the new connection.
    for oldest in connected[:excess]:
        oldest.force_close()
    return runner.server()


async def _sockets(address: Address) -> list[socket.socket]:
    """Opens the listening sockets for `address`, or raises `InvalidConfigurationError` with the cause."""
    # As for the gRPC services, either wildcard means both address families.
    is_wildcard = address.ip is not None and address.ip.is_unspecified
    try:
        return await listening_sockets("" if is_wildcard else address.host, address.port or 0)
    except OSError as error:
        is_dns_error = isinstance(error, socket.gaierror)
        cause = os.strerror(error.errno) if error.errno and not is_dns_error else error.strerror
        raise InvalidConfigurationError(
            f"cannot listen on {address}: {cause or error}; choose another address with --listen"
        ) from error


def _url(scheme: str, address: Address) -> str:
    if address.ip is not None and address.ip.is_unspecified:
        address = replace(address, host="127.0.0.1" if address.ip.version == 4 else "::1")
    return f"{scheme}://{address}"


def _server_log() -> logging.Logger:
    """Returns the HTTP server's logger, which leaves out malformed requests.

    Their errors quote headers, and so could quote a token.
    """

    def is_logged(record: logging.LogRecord) -> bool:
        _, error, _ = record.exc_info or (None, None, None)
        return not isinstance(error, HttpProcessingError)

    log = logging.getLogger(f"{__name__}.http")
    log.filters = [is_logged]
    return log
