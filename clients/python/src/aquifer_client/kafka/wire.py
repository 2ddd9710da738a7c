"""Sends single Kafka requests, and turns their failures into errors with a cause and a remedy.

It does not use librdkafka, which reports a refused connection or login only as a timeout. Import
this module on use: kio would slow down the start of every command.
"""

import asyncio
import logging
import os
import ssl
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Protocol

from aiokafka import errors  # type: ignore[import-untyped]
from aquifer_core.errors import (
    ErrorReason,
    InvalidConfigurationError,
    UnauthenticatedError,
    UnavailableError,
)
from aquifer_core.text.escaping import shortened

from aquifer_client.kafka.brokers import CLIENT_ID, Address, UnreachableError, Untyped, address_text
from aquifer_client.kafka.connection import CLOSED_ERRORS, ConnectionPool

# aiokafka would print this warning for every connection, and only to a user who chose SASL_PLAINTEXT.
logging.getLogger("aiokafka.conn").addFilter(lambda record: "in the clear" not in str(record.msg))


class Login(Protocol):
    """A security protocol, with the `security_arguments` for it."""

    protocol: str
    aiokafka: dict[str, Any]


class Connections[L: Login]:
    """Sends requests to the brokers of one listener, each with a deadline."""

    def __init__(
        self,
        security: L,
        timeout_s: float,
        connect_timeout_s: float | None = None,
        *,
        address_option: str = "--bootstrap",
        if_silent: str = "check the address, or increase --timeout",
        has_login_options: bool = True,
    ) -> None:
        """Creates the connection pool. The keyword arguments only affect the remedies in error messages.

        Args:
            address_option: The option with which the user sets the broker's address.
            if_silent: The remedy for a broker that does not respond in time.
            has_login_options: Whether the command has `--property` and `--tls-ca`. Otherwise only a
                file sets the login.
        """
        self._has_login_options = has_login_options
        self._address_option = address_option
        self._if_silent = if_silent
        self.security = security
        self._timeout_s = timeout_s
        self._tokens = security.aiokafka.get("sasl_oauth_token_provider")
        self._pool = ConnectionPool(
            lambda: security.aiokafka,
            client_id=CLIENT_ID,
            request_timeout_s=2 * timeout_s,  # The deadline of `_send` comes first.
            connect_timeout_s=connect_timeout_s,
        )

    async def ask(self, address: Address, request: str, **fields: Untyped) -> Untyped:
        """Sends a request, and returns the response.

        `request` and `fields` use kio's names, with mappings for nested entities. The request is
        repeated once if it may have failed because of an expired SASL session or OAuth token.

        Raises:
            UnavailableError: there was no readable response in time, or the identity provider is unavailable.
            UnauthenticatedError: the login or the broker's certificate was refused.
            UnsupportedError: the broker is too old.
        """
        # A cached OAuth token may have expired, and so may the SASL session of an open connection.
        # A broker closes an expired session at its next request, without serving that request.
        login_may_have_expired = self._tokens or (
            "SASL" in self.security.protocol and self._pool.is_open(address)
        )
        with self._explaining_errors(address):
            try:
                return await self._send(address, request, fields)
            except (*CLOSED_ERRORS, errors.SaslAuthenticationFailed) as error:
                if not login_may_have_expired:
                    raise
                if self._tokens and not isinstance(error, CLOSED_ERRORS):
                    # The broker has refused the token, so the second attempt needs a new one.
                    self._tokens.discard()
            return await self._send(address, request, fields)

    async def close(self) -> None:
        """Closes all connections."""
        await self._pool.close()

    async def _send(self, address: Address, request: str, fields: Mapping[str, Untyped]) -> Untyped:
        """Connects if necessary and sends a request once, all within the timeout."""
        # The token has its own deadline, so that the broker is not blamed for a slow identity provider.
        token = await self._tokens.token(self._timeout_s) if self._tokens else None
        async with asyncio.timeout(self._timeout_s):
            try:
                connection = await self._pool.connection(address, token)
            except TimeoutError as error:
                # The user is told that the host is silent, and not that a response is late.
                raise errors.KafkaConnectionError from error
            return await connection.ask(request, fields)

    @contextmanager
    def _explaining_errors(self, address: Address) -> Iterator[None]:
        """Converts the errors of aiokafka, TLS and sockets into Aquifer's, with a cause and a remedy."""
        where = f"broker at {address_text(address)}"
        # The remedies mention these two options only if the command has them.
        or_property = " or --property" if self._has_login_options else ""
        tls_ca_or = "--tls-ca or " if self._has_login_options else ""
        closed = UnavailableError(
            f"{where}: it closed the {self.security.protocol} connection; if its listener uses another"
            f" protocol or needs a login, set that with --command-config{or_property}",
            reason=ErrorReason.PEER_UNAVAILABLE,
        )
        try:
            yield
        except ssl.SSLCertVerificationError as error:
            raise UnauthenticatedError(
                f"{where}: its certificate is not trusted ({error.verify_message});"
                f" check {tls_ca_or}ssl.truststore.location"
            ) from error
        except errors.UnsupportedSaslMechanismError as error:
            raise UnauthenticatedError(
                f"{where}: it does not offer {self.security.aiokafka['sasl_mechanism']}; check sasl.mechanism"
            ) from error
        except errors.IllegalSaslStateError as error:
            raise InvalidConfigurationError(
                f"{where}: its listener does not use SASL; check security.protocol"
            ) from error
        except (ssl.SSLError, *CLOSED_ERRORS) as error:
            silent = UnreachableError(f"{where}: it is silent; check its host and the network")
            has_timed_out = isinstance(error.__cause__, TimeoutError)
            raise (silent if has_timed_out else closed) from error
        except TimeoutError as error:
            raise UnreachableError(
                f"{where}: no response in {self._timeout_s:g} s; {self._if_silent}",
                reason=ErrorReason.DEADLINE_EXCEEDED,
            ) from error
        except (OSError, UnicodeError) as error:
            raise UnreachableError(
                f"{where}: unreachable ({_cause(error)}); start it, or set its address with {self._address_option}"
            ) from error
        except errors.KafkaError as error:
            if getattr(error, "errno", None) != 58:  # SASL_AUTHENTICATION_FAILED
                raise closed from error
            if self._tokens:
                raise UnauthenticatedError(
                    f"{where}: it refused the OAuth token ({shortened(str(error.args[0]))}); compare the"
                    " token's issuer, audience and scope with the broker's settings, and see its log"
                ) from error
            raise UnauthenticatedError(
                f"{where}: it refused the login; check the user and password in --command-config"
            ) from error


def _cause(error: OSError | UnicodeError) -> str:
    if isinstance(error, UnicodeError):
        return "invalid host name"
    if error.errno is not None and error.errno > 0:
        return os.strerror(error.errno)
    return error.strerror or "no address of the host accepts connections"
