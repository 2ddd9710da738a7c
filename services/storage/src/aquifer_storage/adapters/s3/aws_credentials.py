"""Credentials from AWS variables, web identity, a container agent or the instance metadata service.

The source and its endpoint are always configured. minio's `IamAwsProvider.retrieve` is avoided
because it guesses the source from the environment and falls back to the instance's role.
"""

import os
import re
import threading
from collections.abc import Callable
from datetime import UTC
from functools import partial
from pathlib import Path
from typing import Final

import structlog
import urllib3
from aquifer_core.config.text import decode_edited_text
from aquifer_core.errors import InvalidConfigurationError, RemoteStorageUnavailableError
from aquifer_core.ports import Clock
from aquifer_core.runtime.clock import SystemClock
from aquifer_core.text.redaction import quotable, without_url_passwords
from aquifer_rpc.telemetry.semconv import CREDENTIALS_SPAN
from minio.credentials import providers
from minio.credentials.credentials import Credentials
from opentelemetry import trace

from aquifer_storage.adapters.s3.errors import RETRY_AFTER_MS
from aquifer_storage.adapters.s3.trusted_cas import https_context

logger = structlog.get_logger(__name__)

_TRACER: Final = trace.get_tracer("aquifer_storage")
_TIMEOUT_S: Final = 5.0
_MAX_AGE_S: Final = 900.0
_RETRY_S: Final = 10.0
_RETRY_EXPIRED_S: Final = 1.0

_Fetch = Callable[[urllib3.PoolManager], Credentials]


def aws_provider(
    source: str, endpoint: str | None, *, ca_file: str | None = None, clock: Clock | None = None
) -> providers.Provider:
    """Create the provider for a source without contacting it.

    Raises:
        InvalidConfigurationError: the source is unknown, or its endpoint or a variable is missing.
    """
    fetch: _Fetch
    match source:
        case "environment":
            # These two calls only check that the variables are set.
            _variable("AWS_ACCESS_KEY_ID")
            _variable("AWS_SECRET_ACCESS_KEY")
            found = providers.EnvAWSProvider().retrieve()
            return providers.StaticProvider(found.access_key, found.secret_key, found.session_token)
        case "web_identity":
            url = _endpoint(endpoint, "AWS_ENDPOINT_URL_STS", "https://sts.<region>.amazonaws.com")
            fetch = partial(_web_identity, url, Path(_variable("AWS_WEB_IDENTITY_TOKEN_FILE")))
        case "container":
            if endpoint:  # ECS gives only a path, which belongs after the configured endpoint.
                endpoint = endpoint.rstrip("/") + os.environ.get(
                    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", ""
                )
            fetch = partial(
                _container,
                _endpoint(endpoint, "AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://169.254.170.2"),
            )
        case "instance":
            url = _endpoint(endpoint, "AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://169.254.169.254")
            fetch = partial(_instance, url.rstrip("/"))
        case _:
            raise InvalidConfigurationError(
                f"unknown credentials provider {source!r}; use static, environment, web_identity, container or instance"
            )
    return RefreshingCredentials(source, fetch, ca_file, clock or SystemClock())


def default_region(source: str) -> str:
    """Return the region to use if none is configured. Static credentials ignore the AWS variables."""
    found = os.environ.get("AWS_REGION") or os.environ.get("AWS_DEFAULT_REGION")
    return found if found and source != "static" else "us-east-1"


class RefreshingCredentials(providers.Provider):
    """Temporary credentials, which are renewed at half their lifetime, or after `_MAX_AGE_S`.

    One worker thread fetches the new credentials, while the others keep using the current ones.
    """

    def __init__(self, source: str, fetch: _Fetch, ca_file: str | None, clock: Clock) -> None:
        self.current: Credentials | None = None
        """The last credentials fetched; safe to read on the event loop."""
        self._source = source
        self._fetch = fetch
        self._ca_file = ca_file
        self._clock = clock
        self._lock = threading.Lock()
        self._next_refresh_s = float("-inf")
        self._problem = ""

    def retrieve(self) -> Credentials:
        """Returns valid credentials, after refreshing them if that is due. May block.

        Raises:
            RemoteStorageUnavailableError: There are no valid credentials, and the source fails.
        """
        # A thread waits for another thread's refresh only if it has no valid credentials to use.
        if self._lock.acquire(blocking=self._remaining_lifetime_s(self.current) <= 0):
            try:
                if self._clock.monotonic_s() >= self._next_refresh_s:
                    self._refresh()
            finally:
                self._lock.release()
        if self.current is None or self._remaining_lifetime_s(self.current) <= 0:
            raise RemoteStorageUnavailableError(
                (
                    f"cannot obtain {self._source} credentials: {self._problem}; check the "
                    "credentials endpoint and the role"
                ),
                retry_after_ms=RETRY_AFTER_MS,
            )
        return self.current

    def _refresh(self) -> None:
        """Fetches new credentials, and schedules the next refresh.

        A failure keeps the current credentials, is logged and remembered in `_problem`, and
        schedules an early retry.
        """
        with _TRACER.start_as_current_span(
            CREDENTIALS_SPAN.name, kind=trace.SpanKind.CLIENT
        ) as span:
            try:
                tls = https_context(self._ca_file)
                with urllib3.PoolManager(
                    timeout=_TIMEOUT_S, retries=False, ssl_context=tls
                ) as http:
                    fetched = self._fetch(http)
                if self._remaining_lifetime_s(fetched) <= 0:
                    raise ValueError("they have already expired by this machine's clock")
                self.current, max_delay_s = fetched, _MAX_AGE_S
            except Exception as error:  # minio lets parser errors of any type through
                # minio's error quotes the URL. Its query holds the identity token, and is removed.
                problem = without_url_passwords(f"{type(error).__name__}: {error}")
                self._problem = re.sub(r"\?\S+", "", problem)
                span.set_status(trace.StatusCode.ERROR, self._problem)
                logger.warning(
                    "credentials_not_refreshed", source=self._source, error=self._problem
                )
                max_delay_s = _RETRY_S
        half_lifetime_s = self._remaining_lifetime_s(self.current) / 2
        # The lower bound spaces the attempts while there are no valid credentials.
        delay_s = max(_RETRY_EXPIRED_S, min(max_delay_s, half_lifetime_s))
        self._next_refresh_s = self._clock.monotonic_s() + delay_s

    def _remaining_lifetime_s(self, credentials: Credentials | None) -> float:
        if credentials is None:
            return 0.0
        if credentials.expiration is None:
            return float("inf")
        return credentials.expiration.replace(tzinfo=UTC).timestamp() - self._clock.now_ms() / 1000


def _web_identity(url: str, token_file: Path, http: urllib3.PoolManager) -> Credentials:
    """Exchanges the web identity token in `token_file` for credentials at the STS endpoint `url`."""
    return providers.WebIdentityProvider(
        jwt_provider_func=lambda: {"access_token": _token(token_file)},
        sts_endpoint=url,
        role_arn=os.environ.get("AWS_ROLE_ARN"),
        role_session_name=os.environ.get("AWS_ROLE_SESSION_NAME") or "aquifer-storage",
        http_client=http,
    ).retrieve()


def _container(url: str, http: urllib3.PoolManager) -> Credentials:
    """Fetches credentials from a container agent, with the environment's authorization token, if any."""
    file = os.environ.get("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")
    token = (
        _token(Path(file))
        if file
        else os.environ.get("AWS_CONTAINER_AUTHORIZATION_TOKEN", "").strip()
    )
    if not token.isprintable():  # The HTTP client's error would quote it.
        raise ValueError("AWS_CONTAINER_AUTHORIZATION_TOKEN must hold one token on one line")
    return providers.IamAwsProvider(http_client=http).fetch(
        url, {"Authorization": token} if token else None
    )


def _instance(url: str, http: urllib3.PoolManager) -> Credentials:
    """Fetches the credentials of the instance's role from the instance metadata service (IMDSv2)."""

    def text(method: str, path: str, headers: dict[str, str]) -> str:
        response = http.request(method, url + path, headers=headers)
        if response.status != 200:
            raise ValueError(f"{url}{path} failed with HTTP status code {response.status}")
        return response.data.decode().strip()

    token = text("PUT", "/latest/api/token", {"X-aws-ec2-metadata-token-ttl-seconds": "60"})
    headers = {"X-aws-ec2-metadata-token": token}
    roles_path = "/latest/meta-data/iam/security-credentials/"
    role = text("GET", roles_path, headers)
    return providers.IamAwsProvider(http_client=http).fetch(url + roles_path + role, {**headers})


def _token(file: Path) -> str:
    """Returns the one-line token in a file, or raises a `ValueError` that does not quote it."""
    try:
        token = decode_edited_text(file.read_bytes()).strip()
    except OSError as error:
        raise ValueError(f"{quotable(str(file))} cannot be read: {error.strerror}") from None
    except ValueError as error:
        raise ValueError(f"{file}: {error}") from None
    if not token or not token.isprintable():
        raise ValueError(f"{file} must hold one token on one line")
    return token


def _variable(name: str) -> str:
    if value := os.environ.get(name):
        return value
    raise InvalidConfigurationError(
        f"{name} is not set; set it, or choose another credentials provider", metadata={"key": name}
    )


def _endpoint(given: str | None, variable: str, example: str) -> str:
    """Returns the `given` URL, or else that in the environment `variable`; raises without a valid one."""
    url = given or os.environ.get(variable, "")
    if not re.fullmatch(r"https?://[^/\s]\S*", url):
        raise InvalidConfigurationError(
            f"the credentials provider needs a URL; set the S3 credentials endpoint (on AWS: {example}) or {variable}",
            metadata={"key": "s3.credentials_endpoint"},
        )
    return url
