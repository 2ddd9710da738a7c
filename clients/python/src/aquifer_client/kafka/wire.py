"""Single Kafka requests: kio's messages on aiokafka's connections, which do TLS and SASL.

No Python client has the admin requests of share groups, and librdkafka reports a refused connection
or login only as a timeout. Import this module on use: kio would slow down the start of every command.
"""

import asyncio
import dataclasses
import functools
import io
import logging
import os
import ssl
import struct
import typing
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any, Final, Protocol

from aiokafka import errors  # type: ignore[import-untyped]
from aiokafka.conn import OAuthAuthenticator  # type: ignore[import-untyped]
from aiokafka.protocol import api  # type: ignore[import-untyped]
from aquifer_core.concurrency.keyed_locks import KeyedLocks
from aquifer_core.errors import (
    ErrorReason,
    InvalidConfigurationError,
    InvalidRequestError,
    UnauthenticatedError,
    UnavailableError,
)
from aquifer_core.formats.message_shape import readable_response
from aquifer_core.text.escaping import shortened
from kio.index import load_request_schema, load_response_from_request
from kio.schema.errors import ErrorCode
from kio.schema.index import api_key_map
from kio.serial import entity_reader, entity_writer
from kio.serial.errors import SerialError

from aquifer_client.kafka.brokers import (
    CLIENT_ID,
    Address,
    UnreachableError,
    UnsupportedError,
    address_text,
)
from aquifer_client.kafka.connection import ProbedConnection

# It would be printed for every connection, and only a user who set SASL_PLAINTEXT can get it.
logging.getLogger("aiokafka.conn").addFilter(lambda record: "in the clear" not in str(record.msg))

_CLOSED: Final = (ConnectionResetError, errors.KafkaConnectionError)
_API_KEYS: Final = {name: key for key, name in api_key_map.items()}
_ERROR_CODES: Final = frozenset(map(int, ErrorCode))
_VERSIONS: Final[Mapping[str, tuple[int, ...]]] = {
    "alter_client_quotas": (1,),
    "alter_share_group_offsets": (0,),
    "alter_user_scram_credentials": (0,),
    "api_versions": (4, 3),
    "consumer_group_describe": (0,),
    "create_acls": (3, 2),
    "delete_acls": (3, 2),
    "describe_acls": (3, 2),
    "describe_client_quotas": (1,),
    "describe_configs": (4,),
    "describe_groups": (5,),
    "describe_log_dirs": (4,),
    "describe_producers": (0,),
    "describe_share_group_offsets": (1, 0),
    "describe_transactions": (0,),
    "describe_user_scram_credentials": (0,),
    "fetch": (13,),
    "find_coordinator": (4,),
    "list_config_resources": (1,),
    "list_groups": (5, 4),
    "list_offsets": (9, 8, 7),
    "list_transactions": (0,),
    "metadata": (12,),
    "offset_commit": (8,),
    "offset_fetch": (8,),
    "offset_for_leader_epoch": (4,),
    "share_group_describe": (1,),
    "streams_group_describe": (0,),
}
"""By preference. All are flexible versions, and the versions of a request have the same fields."""


class Login(Protocol):
    """A security protocol, with the `security_arguments` for it."""

    protocol: str
    aiokafka: dict[str, Any]


class Connections[L: Login]:
    """One connection per address, opened on first use and after a failure."""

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
        """The keyword arguments go into the remedies of errors.

        Without `has_login_options`, only a file sets the login.
        """
        self._has_login_options = has_login_options
        self._address_option = address_option
        self._if_silent = if_silent
        self.security = security
        self._timeout_s = timeout_s
        self._connect_timeout_s = connect_timeout_s
        self._tokens = security.aiokafka.get("sasl_oauth_token_provider")
        self._open: dict[Address, Any] = {}
        self._opening: KeyedLocks[Address] = KeyedLocks()

    async def ask(self, address: Address, request: str, **fields: Any) -> Any:
        """Sends a request. It has kio's name and fields, with mappings for nested entities.

        Raises:
            UnavailableError: there was no readable response in time, or the identity provider is unavailable.
            UnauthenticatedError: the login or the broker's certificate was refused.
            UnsupportedError: the broker is too old.
        """
        message = _Request(address, request, fields)
        # A broker closes an expired SASL session at its next request, without serving it.
        may_be_stale = self._tokens or ("SASL" in self.security.protocol and self._is_open(address))
        with self._translated(address):
            try:
                return await self._send(address, message)
            except (*_CLOSED, errors.SaslAuthenticationFailed) as error:
                if not may_be_stale:
                    raise
                if self._tokens and not isinstance(error, _CLOSED):
                    self._tokens.discard()
            return await self._send(address, message)

    async def close(self) -> None:
        """Closes all connections."""
        if closing := [connection.close() for connection in self._open.values()]:
            await asyncio.wait(closing, timeout=1.0)

    async def _send(self, address: Address, request: _Request) -> Any:
        # With a deadline of its own, so that the broker is not blamed for the provider.
        token = await self._tokens.token(self._timeout_s) if self._tokens else None
        async with asyncio.timeout(self._timeout_s):
            connection = await self._connection(address, token)
            try:
                response = await connection.send(request)
            except (asyncio.CancelledError, *_CLOSED):
                # Later responses would wait behind this one.
                connection.close()
                raise
        if isinstance(response, UnavailableError):
            raise response
        return response

    def _is_open(self, address: Address) -> bool:
        return address in self._open and bool(self._open[address].connected())

    async def _connection(self, address: Address, token: str | None) -> Any:
        """Returns the connection to an address. aiokafka cannot re-authenticate, so a new token
        takes a new connection.
        """
        async with self._opening.hold(address):
            if address in self._open and not (
                self._is_open(address) and self._open[address].token == token
            ):
                self._open.pop(address).close()
            if address not in self._open:
                connection = _Connection(
                    *address,
                    client_id=CLIENT_ID,
                    request_timeout_ms=2000 * self._timeout_s,
                    **self.security.aiokafka,
                )
                connection.token = token
                try:
                    async with asyncio.timeout(self._connect_timeout_s):
                        await connection.connect()
                except TimeoutError as error:
                    raise errors.KafkaConnectionError from error
                self._open[address] = connection
            return self._open[address]

    @contextmanager
    def _translated(self, address: Address) -> Iterator[None]:
        where = f"broker at {address_text(address)}"
        or_property, tls_ca_or = (
            (" or --property", "--tls-ca or ") if self._has_login_options else ("", "")
        )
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
        except (ssl.SSLError, *_CLOSED) as error:
            silent = UnreachableError(f"{where}: it is silent; check its host and the network")
            raise (silent if isinstance(error.__cause__, TimeoutError) else closed) from error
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


class _Connection(ProbedConnection):
    token: str | None = None

    def authenticator_oauth(self) -> _OAuthExchange:
        return _OAuthExchange(sasl_oauth_token_provider=self._sasl_oauth_token_provider)


class _OAuthExchange(OAuthAuthenticator):  # type: ignore[misc]
    """The OAUTHBEARER exchange. aiokafka takes a refusal for success; the broker sends its error
    once that is acknowledged (RFC 7628).
    """

    async def step(self, payload: bytes | None) -> Any:
        return (b"\x01", True) if payload else await super().step(payload)


class _Request:
    """What aiokafka's connection needs of a request."""

    def __init__(self, address: Address, name: str, fields: Mapping[str, Any]) -> None:
        self.API_KEY = _API_KEYS[name]
        self._address = address
        self._name = name
        self._title = name.title().replace("_", "")
        self._fields = fields

    def prepare(self, versions: Mapping[int, tuple[int, int]]) -> _Request:
        lowest, highest = versions.get(self.API_KEY, (0, -1))
        usable = [version for version in _VERSIONS[self._name] if lowest <= version <= highest]
        if not usable:
            raise UnsupportedError(
                f"broker at {address_text(self._address)} does not support {self._title}; upgrade it"
            )
        self.API_VERSION = usable[0]
        self._schema = load_request_schema(self.API_KEY, self.API_VERSION)
        self.RESPONSE_TYPE = SimpleNamespace(decode=self._decode)
        return self

    def _decode(self, body: io.BytesIO) -> Any:
        """Returns the response, or the error for one that cannot be read. aiokafka would take an
        exception for a closed connection.
        """
        schema, position = load_response_from_request(self._schema), body.tell()
        try:
            # Unlike `read`, `getvalue` does not copy the response.
            data = readable_response(schema, body.getvalue(), position, _ERROR_CODES)
            return entity_reader(schema)(data, position)[0]
        except (InvalidRequestError, LookupError, ValueError, struct.error, SerialError) as error:
            return UnavailableError(
                f"broker at {address_text(self._address)} sent a response to {self._title}"
                f" that cannot be read ({shortened(str(error), 100)}); check for a proxy before it",
                reason=ErrorReason.PEER_UNAVAILABLE,
            )

    def build_request_header(self, correlation_id: int, client_id: str) -> Any:
        return api.RequestHeader_v2(self, correlation_id, client_id)

    def parse_response_header(self, response: io.BytesIO) -> Any:
        # ApiVersions keeps the first header, so that any client can read it.
        header = api.ResponseHeader_v0 if self._name == "api_versions" else api.ResponseHeader_v1
        return header.decode(response)

    def encode(self) -> bytes:
        body = io.BytesIO()
        entity_writer(self._schema)(body, _entity(self._schema, self._fields))
        return body.getvalue()


def _entity(schema: Any, fields: Mapping[str, Any]) -> Any:
    values = dict(fields)
    for name, item in _nested(schema).items():
        if values[name] is not None:
            values[name] = tuple(_entity(item, entry) for entry in values[name])
    return schema(**values)


@functools.cache
def _nested(schema: Any) -> dict[str, Any]:
    """The item type of each field that is an array of entities."""
    found = {}
    for name, hint in typing.get_type_hints(schema).items():
        for array in (hint, *typing.get_args(hint)):
            if typing.get_origin(array) is tuple:
                item = typing.get_args(array)[0]
                if dataclasses.is_dataclass(item):
                    found[name] = item
    return found


def _cause(error: OSError | UnicodeError) -> str:
    if isinstance(error, UnicodeError):
        return "invalid host name"
    if error.errno is not None and error.errno > 0:
        return os.strerror(error.errno)
    return error.strerror or "no address of the host accepts connections"
