"""Identifies the caller of an RPC and applies the RPC's rule."""

import asyncio
from typing import Any, Final

import grpc.aio
import structlog
from aquifer_core.errors import (
    AquiferError,
    InvalidConfigurationError,
    PermissionDeniedError,
    UnauthenticatedError,
)
from google.protobuf.message import Message

from aquifer_rpc.auth.audit import audit, describe_target
from aquifer_rpc.auth.changes import Change, per_event
from aquifer_rpc.auth.identities import Identities, Principal, Role
from aquifer_rpc.auth.rules import DENIED, RULES
from aquifer_rpc.auth.tokens import AUTHORIZATION_KEY
from aquifer_rpc.request_context import text_metadata
from aquifer_rpc.settings import AuthSettings

logger = structlog.get_logger(__name__)

_SETTLE_S: Final = 0.2
_CERTIFICATE_NAMES: Final = ("x509_common_name", "x509_subject_alternative_name")


class Authorizer:
    """Holds a server's identities, which map credentials to principals and come from a file.

    The last valid identities stay in use while the file is invalid.
    """

    def __init__(self, settings: AuthSettings, *, verifies_certificates: bool) -> None:
        """Reads the file; raises `InvalidConfigurationError` if it is invalid or empty."""
        self.settings = settings
        self._verifies_certificates = verifies_certificates
        self.identities = self._read()
        if not self.identities:
            raise InvalidConfigurationError(
                f"{settings.identities_file} has no identities; add lines of NAME ROLE CREDENTIAL"
            )

    async def reload(self) -> None:
        """Applies a changed file once two reads agree, so that a half-written file locks no caller out.

        Raises:
            InvalidConfigurationError: the file is invalid.
        """
        identities = await asyncio.to_thread(self._read)
        if identities != self.identities:
            await asyncio.sleep(_SETTLE_S)
            if identities == await asyncio.to_thread(self._read):
                self.identities = identities
                logger.info("identities_read", credentials=len(identities))

    def _read(self) -> Identities:
        path = self.settings.identities_file
        identities = Identities.read(path)
        if identities.certificates and not self._verifies_certificates:
            raise InvalidConfigurationError(
                f"{path} has cert: credentials, but this server requests no client certificates;"
                " enable mutual TLS or remove those lines"
            )
        return identities


class CallAccess:
    """The access decision and audit event of one RPC."""

    def __init__(
        self, authorizer: Authorizer, method: str, context: grpc.aio.ServicerContext[Any, Any]
    ) -> None:
        self.rule = RULES.get(method, DENIED)
        # The server sets the request and what the call has changed, and `finish` audits them.
        self.request: Any = None
        self.changes: list[Change] = []
        self._authorizer = authorizer
        self._method = method
        self._context = context
        self._peer = context.peer()
        # The identities with which the call was last checked. A reload makes `check` run again.
        self._checked: Identities | None = None
        self._principal: Principal | None = None
        self._name = "anonymous"  # The caller's name in audit events.
        self._refused = False

    def check(self) -> None:
        """Authenticates and authorizes the call, unless that was done with the current identities.

        A public RPC needs no check. A refusal is always audited, but raised only if the settings
        enforce access.

        Raises:
            UnauthenticatedError: the credentials are missing or unknown.
            PermissionDeniedError: the caller's role may not call the RPC.
        """
        authorizer = self._authorizer
        if authorizer.identities is self._checked or self.rule.public:
            return
        self._checked = authorizer.identities
        try:
            self._principal = self._authenticate(authorizer.identities)
            self._name = self._principal.name
            self._authorize(self._principal)
        except AquiferError as error:
            self._refused = authorizer.settings.enforce
            self._audit(
                allowed=False, code=error.reason.value, cause=error.message, enforced=self._refused
            )
            if self._refused:
                raise

    @property
    def is_viewer(self) -> bool:
        """Whether the caller has the read-only role `viewer`."""
        return self._principal is not None and self._principal.role is Role.VIEWER

    @property
    def is_read_replica(self) -> bool:
        """Whether the caller's credential is that of a read replica."""
        return self._principal is not None and self._principal.role is Role.REPLICA

    @property
    def is_broker(self) -> bool:
        """Whether the caller has the role `broker`."""
        return self._principal is not None and self._principal.role is Role.BROKER

    def visible(self, response: Any) -> Any:
        """The part of a response that the caller may read."""
        redact, authorizer = self.rule.redact, self._authorizer
        if redact is None or not authorizer.settings.enforce:
            return response
        return response if self.is_broker else redact(response)

    def finish(self, code: str) -> None:
        """Audits the outcome of a call that was served: in one event, or in several for many changes."""
        if self.rule.audited and not self._refused:
            target = describe_target(self.request) if isinstance(self.request, Message) else {}
            change_groups = list(per_event(self.changes))
            if not change_groups:
                self._audit(allowed=True, code=code, target=target)
            for changes in change_groups:
                self._audit(allowed=True, code=code, target=target, changes=changes)

    def _authenticate(self, identities: Identities) -> Principal:
        """Returns the principal of the call's bearer token or, without that header, of its certificate.

        Raises:
            UnauthenticatedError: the credentials are missing or unknown.
        """
        header = text_metadata(self._context.invocation_metadata()).get(AUTHORIZATION_KEY)
        if header is not None:
            scheme, _, token = header.partition(" ")
            principal = identities.by_token(token.strip()) if scheme.lower() == "bearer" else None
            if principal is None:
                raise UnauthenticatedError(
                    "the bearer token is not in the server's identities file"
                )
            return principal
        properties = self._context.auth_context()
        names = [
            name.decode(errors="replace")
            for key in _CERTIFICATE_NAMES
            for name in properties.get(key, ())
        ]
        if not names:
            raise UnauthenticatedError("the call has no credentials; send a bearer token")
        principal = identities.by_certificate(names)
        if principal is None:
            # The audit event names the unknown certificate, with unprintable characters escaped.
            self._name = f"cert:{repr(names[0])[1:-1]}"
            raise UnauthenticatedError(
                f"certificate {names[0]!r} is not in the server's identities file; add it or send a bearer token"
            )
        return principal

    def _authorize(self, principal: Principal) -> None:
        if principal.role not in self.rule.roles:
            roles = " or ".join(sorted(self.rule.roles))
            needs = f"requires role {roles}" if roles else "has no access rule"
            raise PermissionDeniedError(
                f"{self._method.rpartition('/')[2]} {needs}; principal {principal.name} has role {principal.role}"
            )

    def _audit(self, *, allowed: bool, **fields: Any) -> None:
        audit(
            principal=self._name,
            role=None if self._principal is None else self._principal.role.value,
            action=self._method,
            allowed=allowed,
            peer=self._peer,
            **fields,
        )
