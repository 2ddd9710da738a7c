"""Keeps an identity provider's signing keys current."""

import asyncio
import math
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Final
from urllib.parse import urlsplit

import structlog
from aquifer_core.bounds.connections import KEY_SET_READ
from aquifer_core.config.definitions import refusal
from aquifer_core.config.text import NotUtf8Error
from aquifer_core.errors import InvalidRequestError, UnavailableError
from aquifer_core.health.findings import Finding, FindingCode, Severity
from aquifer_rpc.process.supervised import SupervisedLoop
from aquifer_rpc.telemetry import semconv
from aquifer_rpc.telemetry.zeroes import error_counter
from opentelemetry import metrics, trace

from aquifer_broker.config.keys.oauth_keys import JWKS_URL
from aquifer_broker.config.oauth import KeySource
from aquifer_broker.security.oauth.download import Download, read_file
from aquifer_broker.security.oauth.key_set import KeySet, Thumbprints

logger = structlog.get_logger(__name__)

_TRACER: Final = trace.get_tracer("aquifer_broker")
_READS: Final = error_counter(metrics.get_meter("aquifer_broker"), semconv.JWKS_READS, "failed")

_FILE_REFRESH_MS: Final = 5_000
_NO_KEY: Final = "it has no RSA key of at least 2,048 bits, EC key or EdDSA key for signatures"


class ProviderKeys:
    """An identity provider's signing keys, as they were last read. They stay in use for as long as reads fail.

    Attributes:
        loop: Reads the keys. Nothing else does, so at most one read is in progress.
        spacing_s: Unknown key ids cause at most one read in this time.
        stale_s: `finding` reads the keys again if the last attempt is older.
    """

    def __init__(self, source: KeySource, *, spacing_s: float = 3.0, stale_s: float = 30.0) -> None:
        """Reads a file at once, and raises `InvalidConfigurationError` if it is unusable."""
        self.spacing_s, self.stale_s = spacing_s, stale_s
        self._download = Download(source)
        # The URL for logs and messages. It omits the query, which may hold a secret.
        self._name = urlsplit(source.url)._replace(query="", fragment="").geturl()
        self._keys = KeySet()
        self._failure: str | None = "the first read has not finished"
        self._attempted_s = -math.inf  # When the last finished read began.
        self._woken_s = -math.inf  # When a caller last woke `loop` for an extra read.
        self._attempt_ended = asyncio.Event()
        refresh_ms = source.refresh_ms
        if source.file:
            refresh_ms = min(refresh_ms, _FILE_REFRESH_MS)
            try:
                self._use(read_file(source.file))
            except NotUtf8Error as error:
                raise refusal(JWKS_URL, source.url, str(error)) from None
            except (OSError, ValueError, InvalidRequestError) as error:
                raise refusal(JWKS_URL, source.url, f"{error}; give a JSON Web Key Set") from None
        self.loop: Final = SupervisedLoop(
            f"signing keys of {self._name}",
            self._read,
            interval_s=refresh_ms / 1000,
            backoff_min_s=min(source.backoff_ms, source.backoff_max_ms) / 1000,
            backoff_max_s=source.backoff_max_ms / 1000,
        )

    async def including(self, key_id: str | None, thumbprints: Thumbprints = ()) -> KeySet:
        """Returns the key set, after reading it again if it lacks the key that a token names.

        That read starts after this call. The result may still lack the key.

        Raises:
            UnavailableError: The read failed, so the key may well exist.
        """
        if not self._keys.has(key_id, thumbprints):
            is_read = await self._read_again(lambda: self._keys.has(key_id, thumbprints))
            if not self._keys.has(key_id, thumbprints) and (self._failure or not is_read):
                raise UnavailableError(f"a token's key is unknown, and {self._name} cannot be read")
        return self._keys

    async def finding(self, broker: str) -> Finding | None:
        """Returns a finding if the keys cannot be read now. It is an error if the broker has no keys at all."""
        if time.monotonic() - self._attempted_s >= self.stale_s:
            # The last result is too old. Nothing makes a new read needless, so wait for one.
            await self._read_again(lambda: False)
        if self._failure is None:
            return None
        effect = (
            "Tokens with the keys that it has stay valid."
            if self._keys.ids
            else "Nobody can sign in to it with a token."
        )
        finding = FindingCode.PROVIDER_UNREACHABLE.found(
            broker,
            f"{broker} cannot read the identity provider's keys at {self._name}: {self._failure}. {effect}",
            f"Check the provider, the way to it, and {JWKS_URL}.",
        )
        return finding if self._keys.ids else replace(finding, severity=Severity.ERROR)

    async def _read_again(self, is_needless: Callable[[], bool]) -> bool:
        """Waits for a read that starts after this call, or until `is_needless()` becomes true.

        Concurrent callers share one read. Returns False if neither happened in time.
        """
        asked_s = time.monotonic()

        def is_done() -> bool:
            return self._attempted_s >= asked_s or is_needless()

        # Callers may wake the loop only once in `spacing_s`, so wait for the rest of that time.
        await self._wait(is_done, self._woken_s + self.spacing_s - asked_s)
        # Wake the loop, unless another caller has done so since this call began.
        if not is_done() and self._woken_s < asked_s:
            self._woken_s = time.monotonic()
            self.loop.wake()
        await self._wait(is_done, KEY_SET_READ.most + 1)
        return is_done()

    async def _wait(self, is_done: Callable[[], bool], timeout_s: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(max(timeout_s, 0)):
                while not is_done():
                    await self._attempt_ended.wait()

    async def _read(self) -> None:
        """Reads the keys once, and wakes the callers that wait for a read.

        A failure is recorded, and raised as `UnavailableError` so that the loop backs off.
        """
        started_s = time.monotonic()
        with _TRACER.start_as_current_span(
            semconv.JWKS_READ_SPAN.name,
            kind=trace.SpanKind.CLIENT,
            attributes={semconv.JWKS_URL.key: self._name},
        ):
            try:
                self._use(await self._download.read())
            except (OSError, ValueError, InvalidRequestError) as error:
                self._failure = str(error).rstrip(".")
            self._attempted_s = started_s
            ended, self._attempt_ended = self._attempt_ended, asyncio.Event()
            ended.set()
            _READS.add(1, {semconv.OUTCOME.key: "failed" if self._failure else "ok"})
            if self._failure:
                raise UnavailableError(f"cannot read the keys at {self._name}: {self._failure}")

    def _use(self, document: bytes) -> None:
        """Replaces the keys with those in a key set document, and logs what has changed.

        If the new set has no usable key, this raises `ValueError`. The old keys are dropped even
        then, because the provider has stopped publishing them.
        """
        before, self._keys, self._failure = self._keys, KeySet(document), None
        for key_id, reason in sorted(set(self._keys.skipped) - set(before.skipped)):
            logger.info("signing_key_skipped", url=self._name, key_id=key_id, reason=reason)
        if self._keys.ids != before.ids:
            key_ids = sorted(filter(None, self._keys.ids))
            logger.info("signing_keys_read", url=self._name, key_ids=key_ids)
        if not self._keys.ids:
            raise ValueError(_NO_KEY)
