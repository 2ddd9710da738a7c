"""The only way from a link to its source. It lets no request through that changes anything there."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from aquifer_client.kafka.brokers import Address, UnsupportedError, Untyped, address_text
from aquifer_core.cluster_metadata.links import OTHER_WAY
from aquifer_core.errors import ErrorReason, PreconditionError
from aquifer_core.text.escaping import shortened

if TYPE_CHECKING:
    from aquifer_client.kafka.wire import Login

_READING: Final = frozenset(
    {
        *("list_offsets", "offset_for_leader_epoch", "fetch", "describe_configs"),
        *("describe_producers", "list_groups", "offset_fetch", "describe_acls"),
        *("describe_client_quotas", "describe_user_scram_credentials"),
        *("describe_groups", "consumer_group_describe", "streams_group_describe"),
        *("share_group_describe", "describe_share_group_offsets"),
        *("list_transactions", "describe_transactions", "list_config_resources"),
    }
)
_CONNECT_TIMEOUT_S: Final = 10.0


class ReadOnlyConnections:
    """Connections to a link's source that carry only reading requests."""

    def __init__(self, login: Login, cluster_id: str, timeout_s: float) -> None:
        # Imported on use: kio would slow down the start of every manager.
        from aquifer_client.kafka.wire import Connections  # noqa: PLC0415

        self._connections = Connections(
            login,
            timeout_s,
            _CONNECT_TIMEOUT_S if timeout_s > _CONNECT_TIMEOUT_S else None,
            address_option="`aquifer link alter LINK --source HOST:PORT`",
            if_silent="check that the managers can reach it",
            has_login_options=False,
        )
        self._cluster_id = cluster_id

    async def ask(self, address: Address, request: str, **fields: Untyped) -> Untyped:
        """Sends the named Kafka request to a broker of the source, and returns the response.

        Raises:
            AssertionError: The request could change the source. Nothing was sent.
            PreconditionError: The response to Metadata comes from another cluster.
        """
        if not _only_reads(request, fields):
            # `python -O` would remove an assert statement.
            raise AssertionError(f"a link may not send this {request} request to its source")
        try:
            response = await self._connections.ask(address, request, **fields)
        except UnsupportedError as error:
            raise UnsupportedError(f"{error.message}; {OTHER_WAY}") from error
        if request == "metadata" and response.cluster_id != self._cluster_id:
            raise PreconditionError(
                f"the broker at {address_text(address)} is of cluster {shortened(str(response.cluster_id))},"
                f" not of {self._cluster_id}; correct the link's --source, or the address that the source advertises",
                reason=ErrorReason.INVALID_CONFIGURATION,
            )
        return response

    async def close(self) -> None:
        """Closes the connections."""
        await self._connections.close()


def _only_reads(request: str, fields: Mapping[str, Untyped]) -> bool:
    if request == "metadata":
        # By default, Metadata creates the topics that it names.
        return fields.get("allow_auto_topic_creation") is False
    return request in _READING
