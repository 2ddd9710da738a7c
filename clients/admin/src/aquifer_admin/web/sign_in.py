"""Asks for a token while security is on: in a form for browsers, or in the Authorization header."""

import re
from typing import Final

from aiohttp import web
from aiohttp.typedefs import Handler
from aquifer_core.errors import UnavailableError

from aquifer_admin.web.settings import parse_authority
from aquifer_admin.web.site import SITE, render
from aquifer_admin.web.visitors import Visitors

routes: Final = web.RouteTableDef()

_PUBLIC: Final = re.compile(r"/(healthz|sign-in|sign-out|static/[\w.]+)")
_LOCAL_PATH: Final = re.compile(r"/(?![/\\])[!-~]*")
_REFUSED: Final = "This token is not a viewer's or an operator's."


@web.middleware
async def require_token(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Serves a request that has an accepted token, and answers any other with the sign-in form.

    The token comes from a Bearer header, or else from the sign-in's cookie. It is checked on every
    request, so that revoking it ends its sign-ins. Public paths need none, nor does a console
    without security.
    """
    visitors = request.app[SITE].visitors
    if visitors is None or _PUBLIC.fullmatch(request.path):
        return await handler(request)
    scheme, _, header_token = request.headers.get("Authorization", "").partition(" ")
    cookie = request.cookies.get(_cookie_name(request), "")
    token = header_token.strip() if scheme.lower() == "bearer" else visitors.token_of(cookie)
    if not token:
        return _sign_in_form(request, str(request.rel_url), None)
    problem = await _why_refused(visitors, token)
    if problem is not None:
        return _sign_in_form(request, str(request.rel_url), problem)
    return await handler(request)


@routes.get("/sign-in")
async def _show(request: web.Request) -> web.Response:
    return _sign_in_form(request, "/", None)


@routes.post("/sign-in")
async def _sign_in(request: web.Request) -> web.Response:
    """Checks the form's token, sets the sign-in cookie, and redirects to the page that was asked for.

    It redirects only to a path of the console itself.
    """
    visitors = _visitors_for_form(request)
    try:
        form = await request.post()
    except (ValueError, LookupError) as error:
        raise web.HTTPBadRequest(text="The form cannot be read. Send it in UTF-8.") from error
    token, target = str(form.get("token", "")).strip(), str(form.get("next", ""))
    target = target if _LOCAL_PATH.fullmatch(target) else "/"
    if problem := await _why_refused(visitors, token):
        return _sign_in_form(request, target, problem)
    response = web.Response(status=303, headers={"Location": target})
    response.set_cookie(
        _cookie_name(request),
        visitors.sign_in(token),
        httponly=True,
        samesite="Lax",
        secure=request.secure or request.headers.get("Origin", "").startswith("https:"),
    )
    return response


@routes.post("/sign-out")
async def _sign_out(request: web.Request) -> web.Response:
    _visitors_for_form(request).sign_out(request.cookies.get(_cookie_name(request), ""))
    response = web.Response(status=303, headers={"Location": "/"})
    response.del_cookie(_cookie_name(request))
    return response


async def _why_refused(visitors: Visitors, token: str) -> str | None:
    try:
        return None if await visitors.accepts(token) else _REFUSED
    except UnavailableError as error:
        return error.message


def _visitors_for_form(request: web.Request) -> Visitors:
    """Returns the console's `Visitors`, after refusing a form that another site has sent."""
    visitors = request.app[SITE].visitors
    if visitors is None or request.headers.get("Sec-Fetch-Site", "same-origin") != "same-origin":
        raise web.HTTPForbidden(text="This form was sent from another site.")
    return visitors


def _sign_in_form(request: web.Request, target: str, problem: str | None) -> web.Response:
    response = render(request, "sign_in.html", status=401, target=target, problem=problem)
    response.headers["WWW-Authenticate"] = 'Bearer realm="aquifer"'
    return response


def _cookie_name(request: web.Request) -> str:
    """Browsers share cookies between ports, so two consoles on one host need two names."""
    address = parse_authority(request.host)
    return f"aquifer-console-{address.port if address and address.port else 0}"
