"""Connection lifecycle shared by the gRPC plugins."""

from collections.abc import Mapping

from aquifer_core.errors import InvalidConfigurationError
from aquifer_rpc.channel import Channel, connect
from aquifer_rpc.client.witness import PLUGIN_WITNESS

from aquifer_client.config import RemoteRoleConfig


def configured[T](value: T | None) -> T:
    """Returns what a plugin's `configure` has made, or raises `InvalidConfigurationError` before that."""
    if value is None:
        raise InvalidConfigurationError("not configured yet; call configure first")
    return value


class Connection:
    """A channel that `configure` opens and `close` closes."""

    def __init__(self) -> None:
        self._config: RemoteRoleConfig | None = None
        self._channel: Channel | None = None

    def open(self, configs: Mapping[str, str]) -> Channel:
        """Parses the plugin's properties, and returns a new channel to the endpoints that they name.

        Raises:
            InvalidConfigurationError: the properties are invalid, or `open` was called before.
        """
        if self._channel is not None:
            raise InvalidConfigurationError("already configured; create a new instance")
        self._config = RemoteRoleConfig.parse(configs)
        self._channel = connect(
            self._config.endpoints,
            settings=self._config.client_settings(),
            witness=PLUGIN_WITNESS.get(),
        )
        return self._channel

    @property
    def config(self) -> RemoteRoleConfig:
        """The parsed configuration.

        Raises:
            InvalidConfigurationError: it is not configured yet.
        """
        return configured(self._config)

    async def close(self) -> None:
        """Closes the channel; idempotent."""
        if self._channel is not None:
            await self._channel.close()
