"""What surrounds every request: the Host check, security headers, and errors as pages."""

from typing import Final

import structlog
from aiohttp import web
from aiohttp.typedefs import Handler
from aquifer_core.errors import AquiferError, InvalidRequestError, RemoteResourceNotFoundError
from aquifer_rpc.auth.exposure import is_loopback

from aquifer_admin.web.settings import ConsoleSettings, parse_authority
from aquifer_admin.web.site import SITE, render

logger = structlog.get_logger(__name__)

_HEADERS: Final = {
    "Content-Security-Policy": (
        "default-src 'none'; style-src 'self'; img-src 'self';"
        " form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    ),
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "same-origin",
    "Server": "aquifer",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
}
_EXPLANATIONS: Final = {
    404: "There is no such page.",
    405: "The console is read-only. Make changes with the `aquifer` command.",
}


@web.middleware
async def check_host(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Keeps other sites from reading the console by DNS rebinding."""
    if not is_allowed_host(request.headers.get("Host", ""), request.app[SITE].settings):
        return web.Response(
            status=403,
            text="The console does not answer to this host name. Start it with --allow-host NAME.\n",
        )
    return await handler(request)


def is_allowed_host(header: str, settings: ConsoleSettings) -> bool:
    """Whether a Host header names this console.

    Ports are not compared, because tunnels and containers change them.
    """
    asked = parse_authority(header)
    if asked is None:
        return False
    if is_loopback(asked.host) or asked.host in (settings.listen.host, *settings.allowed_hosts):
        return True
    # A console that listens on every interface cannot know its addresses, so it accepts any IP
    # address. That is safe, because DNS rebinding needs a host name.
    listening = settings.listen.ip
    return asked.ip is not None and listening is not None and listening.is_unspecified


@web.middleware
async def show_errors(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Turns every failure into a page that says what happened."""
    headers = {}
    try:
        return await handler(request)
    except web.HTTPError as error:
        status, title = error.status, error.reason.capitalize()
        text = _EXPLANATIONS.get(status, error.text or "")
        headers = {"Allow": error.headers["Allow"]} if "Allow" in error.headers else {}
    except RemoteResourceNotFoundError as error:
        status, title, text = 404, "Not found", error.message
    except InvalidRequestError as error:
        status, title, text = 400, "Bad request", error.message
    except AquiferError as error:
        status, title, text = 503, "A service does not answer", error.message
    except Exception:
        logger.exception("console_page_failed", path=request.path)
        status, title, text = 500, "The console failed", "Its log has the details."
    response = render(request, "error.html", status=status, title=title, text=text)
    response.headers.update(headers)
    return response


async def add_headers(request: web.Request, response: web.StreamResponse) -> None:
    """Adds the security and cache headers.

    Pages are never cached. Static files are revalidated, so that an upgrade shows.
    """
    response.headers.update(_HEADERS)
    is_static = request.path.startswith("/static/")
    response.headers["Cache-Control"] = "no-cache" if is_static else "no-store"
