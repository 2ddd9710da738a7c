"""`aquifer console`: serve the read-only web console."""

from pathlib import Path
from typing import Annotated

import typer
from aquifer_rpc.settings import TelemetrySettings

from aquifer_admin.costs.prices import PRICES_VARIABLE, load_prices
from aquifer_admin.kafka.settings import ClientSettings
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.render import Report, emit
from aquifer_admin.web.settings import (
    DEFAULT_LISTEN,
    TRACE_ID_FIELD,
    ConsoleSettings,
    parse_address,
    parse_hosts,
    parse_listen,
    parse_viewer,
)

app = typer.Typer()


@command(app, "console", asks_kafka=True, on_read_replica=True)
async def console(
    session: Session,
    context: typer.Context,
    *,
    listen: Annotated[
        str,
        typer.Option(
            envvar="AQUIFER_ADMIN_LISTEN", metavar="HOST:PORT", help="Port 0 takes a free one."
        ),
    ] = DEFAULT_LISTEN,
    allow_host: Annotated[
        list[str] | None,
        typer.Option(
            envvar="AQUIFER_ADMIN_ALLOW_HOST",
            metavar="NAME[,...]",
            help="Further host names under which browsers reach the console; repeatable.",
        ),
    ] = None,
    https_certificate: Annotated[
        Path | None,
        typer.Option(
            envvar="AQUIFER_ADMIN_HTTPS_CERTIFICATE",
            metavar="FILE",
            help="Serve HTTPS with this PEM certificate chain.",
        ),
    ] = None,
    https_key: Annotated[
        Path | None,
        typer.Option(envvar="AQUIFER_ADMIN_HTTPS_KEY", metavar="FILE", help="Its PEM private key."),
    ] = None,
    prices: Annotated[
        Path | None,
        typer.Option(
            envvar=PRICES_VARIABLE, metavar="FILE", help="The price table, as for `aquifer cost`."
        ),
    ] = None,
    collector: Annotated[
        str | None,
        typer.Option(
            envvar="AQUIFER_ADMIN_COLLECTOR",
            metavar="HOST:PORT",
            help="Show the traces of the collector that aquifer-standalone embeds.",
        ),
    ] = None,
    trace_viewer: Annotated[
        str | None,
        typer.Option(
            envvar="AQUIFER_ADMIN_TRACE_VIEWER",
            metavar="URL",
            help=f"Link to your trace viewer; {TRACE_ID_FIELD} in the URL stands for a trace.",
        ),
    ] = None,
    otlp: Annotated[
        str | None,
        typer.Option(
            envvar="AQUIFER_ADMIN_TELEMETRY__OTLP_ENDPOINT",
            metavar="URL",
            help=(
                "Export the findings and a sign of life to this OTLP/gRPC collector. Default: the "
                "OTEL_* variables decide."
            ),
        ),
    ] = None,
) -> Report:
    """Serve a read-only web console until interrupted. With TLS it needs a viewer's --token-file."""
    if (https_certificate is None) != (https_key is None):
        raise typer.BadParameter("give --https-certificate and --https-key together")
    settings = ConsoleSettings(
        listen=parse_listen(listen),
        allowed_hosts=parse_hosts(allow_host or []),
        https=(https_certificate, https_key) if https_certificate and https_key else None,
        prices=load_prices(prices),
        collector=str(parse_address("--collector", collector)) if collector else None,
        trace_viewer=parse_viewer(trace_viewer) if trace_viewer else None,
    )
    kafka = session.options.kafka
    # The Kafka options are parsed here only to report a mistake at the start, not on every page.
    ClientSettings.read(kafka.bootstrap, kafka.command_config, kafka.properties)
    if session.options.tls is not None and session.options.token_file is None:
        raise typer.BadParameter(
            "with TLS the console needs --token-file with a viewer's token; visitors sign in with one too"
        )
    # The web framework would slow the start of every other command.
    from aquifer_rpc.telemetry.setup import telemetry  # noqa: PLC0415

    from aquifer_admin.web.server import serving, stop_signal  # noqa: PLC0415

    exporting = TelemetrySettings(otlp_endpoint=otlp or None)
    with telemetry(exporting, "aquifer-console"), stop_signal() as stopped:
        async with serving(session, settings) as url:
            report = Report(document={"url": url}, body=f"The console is at {url}")
            emit(report, as_json=context.params["as_json"])
            await stopped.wait()
    raise typer.Exit
