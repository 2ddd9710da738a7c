"""Limits the configs of the whole cluster, which every broker holds in memory.

Only *large* sets of configs count towards the limit on size: those of a topic, broker or group that
exceed `LARGE_CONFIGS_ABOVE_BYTES`. The table `broker_config` has a row for each configured broker
id and group, and a row with an empty name for all brokers.
"""

from collections.abc import Mapping
from typing import Final

from aquifer_core.bounds import stored
from aquifer_core.cluster_metadata.groups import GROUP_CONFIG_PREFIX
from aquifer_core.config.sizes import counted_bytes
from sqlalchemy import delete, func, select, text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.tables import broker_config

_LARGE_BYTES: Final = text(f"""
SELECT coalesce(sum(size), 0)
FROM (SELECT configs FROM topic UNION ALL SELECT configs FROM broker_config) resource,
  LATERAL (SELECT sum(octet_length(key) + octet_length(value)) AS size FROM jsonb_each_text(configs)) sizes
WHERE size > {stored.LARGE_CONFIGS_ABOVE_BYTES}
""")


class ConfigSpace:
    """Accounts for the changes of one transaction, which must hold the cluster's lock."""

    def __init__(self, connection: AsyncConnection) -> None:
        self._connection = connection
        self._used_bytes: int | None = None

    async def take(self, configs: Mapping[str, str], before: Mapping[str, str]) -> None:
        """Counts the growth of a resource's configs against the cluster's limit on their size.

        Call it before `configs` replaces `before`. The cluster's total is queried once, at the
        first large set that grows, and later growth in this transaction is added to it.

        Raises:
            InvalidConfigurationError: The cluster's configs would be too large.
        """
        added_bytes = _large_bytes(configs) - _large_bytes(before)
        if added_bytes <= 0:
            return
        if self._used_bytes is None:
            self._used_bytes = int(await self._connection.scalar(_LARGE_BYTES))
        stored.LARGE_CONFIGS_SIZE.check(self._used_bytes + added_bytes)
        self._used_bytes += added_bytes

    async def admit(self, name: str, *, validate_only: bool) -> None:
        """Checks that the broker id or group `name` may get its first config.

        Unless `validate_only` is set, this also deletes the rows of the same kind (brokers or
        groups) that have no configs left.

        Raises:
            InvalidRequestError: The name is too long, or too many brokers or groups have configs.
        """
        if not name:  # The row for all brokers counts against no limit.
            return
        is_group = name.startswith(GROUP_CONFIG_PREFIX)
        stored.CONFIG_RESOURCE_NAME.check(stored.size_of(name.removeprefix(GROUP_CONFIG_PREFIX)))
        of_groups = broker_config.c.name.startswith(GROUP_CONFIG_PREFIX, autoescape=True)
        of_kind = (of_groups if is_group else ~of_groups) & (broker_config.c.name != "")
        is_empty = broker_config.c.configs == {}
        counted = await self._connection.execute(select(func.count()).where(of_kind, ~is_empty))
        bound = stored.CONFIGURED_GROUPS if is_group else stored.CONFIGURED_BROKERS
        bound.check(counted.scalar_one() + 1)
        if not validate_only:
            await self._connection.execute(delete(broker_config).where(of_kind, is_empty))


def _large_bytes(configs: Mapping[str, str]) -> int:
    size_bytes = counted_bytes(configs)
    return size_bytes if size_bytes > stored.LARGE_CONFIGS_ABOVE_BYTES else 0
