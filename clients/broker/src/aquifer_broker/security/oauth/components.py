"""The parts of OAUTHBEARER on all listeners, and their life cycle."""

import asyncio
from collections.abc import Mapping
from contextlib import AsyncExitStack

from aquifer_core.health.findings import Finding

from aquifer_broker.config.oauth import OAuthSettings
from aquifer_broker.security.oauth.exchange import BearerExchange
from aquifer_broker.security.oauth.provider import ProviderKeys
from aquifer_broker.security.oauth.tokens import TokenValidator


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
        for provider in self.providers.values():
            await starting.enter_async_context(provider.loop)

    def exchange(self, listener: str, *, is_raw: bool) -> BearerExchange:
        """Starts the authentication of a connection on a listener."""
        return BearerExchange(self._validators[listener], is_raw=is_raw)

    async def findings(self, broker: str) -> list[Finding]:
        """Returns a finding for each identity provider whose keys cannot be read."""
        findings = await asyncio.gather(
            *(provider.finding(broker) for provider in self.providers.values())
        )
        return list(filter(None, findings))
