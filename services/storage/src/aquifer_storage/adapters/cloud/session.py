"""HTTP sessions for Google's and Azure's libraries, with the S3 store's timeouts and trusted CAs."""

from functools import cache
from typing import Any

import certifi
import urllib3
from requests import Session
from requests.adapters import HTTPAdapter

from aquifer_storage.adapters.cloud.options import CloudOptions
from aquifer_storage.adapters.s3.connections import connection_pools
from aquifer_storage.adapters.s3.trusted_cas import TrustedCas, https_context


class _Pools(HTTPAdapter):
    def __init__(self, options: CloudOptions) -> None:
        super().__init__()
        self.poolmanager = connection_pools(
            urllib3.Timeout(connect=options.connect_timeout_s, read=options.read_timeout_s),
            TrustedCas(options.ca_file),
            {"num_pools": 4, "maxsize": options.connections},
        )

    def cert_verify(self, conn: Any, url: str, verify: Any, cert: Any) -> None:
        """The pools verify certificates already; the default would add certifi's roots to `ca_file`."""


class _TokenPools(HTTPAdapter):
    """The usual adapter of `requests`, with Aquifer's TLS contexts in place of urllib3's."""

    def __init__(self, retries: int) -> None:
        super().__init__(max_retries=retries)
        self._context = cache(https_context)

    def build_connection_pool_key_attributes(
        self, request: Any, verify: Any, cert: Any = None
    ) -> Any:
        """Adds Aquifer's TLS context to the pool's arguments, unless certificates are not verified.

        As in `requests`, `verify` is a boolean or the path of the trusted CAs.
        """
        host, pool = super().build_connection_pool_key_attributes(request, verify, cert)
        if not verify:
            return host, pool
        context = self._context(certifi.where() if verify is True else verify)
        return host, {**pool, "ssl_context": context}


def token_session(*, retries: int = 0) -> Session:
    """Creates a session for an identity service.

    Unlike the store's, it honours proxy variables and REQUESTS_CA_BUNDLE.
    """
    session = Session()
    session.mount("https://", _TokenPools(retries))
    return session


def configure_session(session: Session, options: CloudOptions) -> None:
    """Apply the options. Proxy variables are ignored, as is `.netrc`, which would replace the credentials."""
    session.trust_env = False
    pools = _Pools(options)
    session.mount("http://", pools)
    session.mount("https://", pools)
