"""Gives both libraries the connections of the S3 store: same timeouts, same trust."""

from typing import Any

import urllib3
from requests import Session
from requests.adapters import HTTPAdapter

from aquifer_storage.adapters.cloud.options import CloudOptions
from aquifer_storage.adapters.s3.connections import connection_pools
from aquifer_storage.adapters.s3.trusted_cas import TrustedCas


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


def configure_session(session: Session, options: CloudOptions) -> None:
    """Apply the options. Proxy variables are ignored, as is `.netrc`, which would replace the credentials."""
    session.trust_env = False
    pools = _Pools(options)
    session.mount("http://", pools)
    session.mount("https://", pools)
