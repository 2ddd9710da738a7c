"""The parts of OAUTHBEARER on all listeners, and their life cycle."""

import asyncio
from collections.abc import Mapping
from contextlib import AsyncExitStack
from urllib.parse import urlsplit

import structlog
from aquifer_core.health.findings import Finding
from aquifer_rpc.auth.exposure import is_loopback

from aquifer_broker.config.keys.oauth_keys import JWKS_URL
from aquifer_broker.config.oauth import OAuthSettings
from aquifer_broker.security.oauth.exchange import BearerExchange
from aquifer_broker.security.oauth.provider import ProviderKeys
from aquifer_broker.security.oauth.tokens import TokenValidator

logger = structlog.get_logger(__name__)


class OAuth:
    """Validators by listener name, and the providers' keys that they share."""

    def __init__(self, listeners: Mapping[str, OAuthSettings]) -> None:
        """Raises `InvalidConfigurationError` if a file is unusable."""
        sources = {listener.keys for listener in listeners.values()}
        self.providers = {source: ProviderKeys(source) for source in sources}
        self._validators = {
            name: TokenValidator(listener, self.providers[listener.keys])
            for name, listener in listeners.items()
        }

    async def start(self, starting: AsyncExitStack) -> None:
        """Keeps the keys current until `starting` closes. It does not wait for a provider."""
        for source, provider in self.providers.items():
            await starting.enter_async_context(provider.loop)
            url = urlsplit(source.url)
            if url.scheme == "http" and not is_loopback(url.hostname or ""):
                logger.warning(
                    "signing_keys_not_secured",
                    host=url.hostname,
                    remedy=f"whoever can alter this traffic can sign in as anyone; use https in {JWKS_URL}",
                )

    def exchange(self, listener: str, *, is_raw: bool) -> BearerExchange:
        """Starts the authentication of a connection on a listener."""
        return BearerExchange(self._validators[listener], is_raw=is_raw)

    async def findings(self, broker: str) -> list[Finding]:
        """Returns a finding for each identity provider whose keys cannot be read."""
        findings = await asyncio.gather(
            *(provider.finding(broker) for provider in self.providers.values())
        )
        return list(filter(None, findings))
