"""Gets the bytes of an identity provider's JSON Web Key Set from a URL or a file."""

import asyncio
import ssl
from http import HTTPStatus
from pathlib import Path
from typing import Final

import aiohttp
from aquifer_client.kafka_tls.stores import Trust
from aquifer_core import __version__
from aquifer_core.bounds.connections import KEY_SET_BYTES, KEY_SET_READ
from aquifer_core.config.text import decode_edited_text
from aquifer_core.errors import InvalidConfigurationError

from aquifer_broker.config.oauth import KeySource
from aquifer_broker.config.security import invalid_setting

_HEADERS: Final = {
    "Accept": "application/jwk-set+json, application/json",
    "Accept-Encoding": "identity",
    "User-Agent": f"aquifer/{__version__}",
}


class Download:
    """Reads the key set of one `KeySource`."""

    def __init__(self, source: KeySource) -> None:
        """Raises `InvalidConfigurationError` if the trust store is unusable."""
        self._source = source
        try:
            self._tls = Trust.take(dict(source.trust)).new_context()
        except InvalidConfigurationError as error:
            raise invalid_setting("oauthbearer.sasl.jaas.config", error.message) from None

    async def read(self) -> bytes:
        """Returns the key set's JSON document.

        Raises:
            OSError: The document cannot be read; the message says why.
            InvalidRequestError: The document is too large.
        """
        try:
            async with asyncio.timeout(KEY_SET_READ.most):
                file = self._source.file
                return await (asyncio.to_thread(read_file, file) if file else self._get())
        except TimeoutError:
            raise OSError(f"no answer within {KEY_SET_READ.most} s") from None
        except aiohttp.ClientConnectorCertificateError as error:
            cause = error.certificate_error
            reason = cause.verify_message if isinstance(cause, ssl.SSLCertVerificationError) else ""
            raise OSError(
                f"its certificate is not trusted ({reason}); give its CA as the option"
                " ssl.truststore.location of the listener's oauthbearer.sasl.jaas.config"
            ) from None
        except aiohttp.ClientResponseError:
            # The error's text would quote the response, and a proxy's URL with the password.
            raise OSError("the server or a proxy gave no valid HTTP response") from None
        except aiohttp.ClientError as error:
            raise OSError(str(error) or type(error).__name__) from None

    async def _get(self) -> bytes:
        async with (
            aiohttp.ClientSession(trust_env=True, auto_decompress=False) as session,
            # A redirect could lead from TLS to plain HTTP.
            session.get(
                self._source.url, headers=_HEADERS, ssl=self._tls, allow_redirects=False
            ) as response,
        ):
            if response.status != HTTPStatus.OK:
                raise OSError(f"it answered with HTTP status {response.status}")
            document = bytearray()
            async for chunk in response.content.iter_any():
                document += chunk
                KEY_SET_BYTES.check(len(document))
            return bytes(document)


def read_file(path: Path) -> bytes:
    """Returns the key set document in a file, as UTF-8. It blocks, and refuses too large a file."""
    with path.open("rb") as file:
        document = file.read(KEY_SET_BYTES.most + 1)
    KEY_SET_BYTES.check(len(document))
    return decode_edited_text(document).encode()
