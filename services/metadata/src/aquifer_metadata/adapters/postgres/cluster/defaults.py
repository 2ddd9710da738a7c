"""Keeps the cluster's defaults for configs that delete records in step with its brokers' defaults.

The cluster adopts a new default only if all registered brokers have it, and the change is harmless
or deliberate. `agree` in `domain.agreement` decides that for one key.
"""

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from datetime import timedelta
from typing import Final

from aquifer_core.cluster_metadata.defaults import DELETING_KEYS, ClusterDefault, relies_on
from sqlalchemy import exists, func, select, update
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster import change_log
from aquifer_metadata.adapters.postgres.cluster.change_log import ClusterTransaction
from aquifer_metadata.adapters.postgres.cluster.rows import load_broker_defaults
from aquifer_metadata.adapters.postgres.engine.change_signal import CLUSTER, ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.tables import broker, cluster, topic
from aquifer_metadata.domain.agreement import Trigger, agree, edited_keys, values_of
from aquifer_metadata.domain.broker_defaults import BrokerDefaults

CHANGE_AFTER: Final = timedelta(seconds=30)
"""Gives a restarting broker with the old value time to return."""

_CHANGE_AT: Final = cluster.c.defaults_change_at
_STATE: Final = select(cluster.c.defaults, (func.now() >= _CHANGE_AT).label("has_waited"))
# Stored by 0.3.0: brokers, but no defaults.
_IS_DUE: Final = select(
    (cluster.c.defaults.contains([{"is_changing": True}]) & (func.now() >= _CHANGE_AT))
    | ((cluster.c.defaults == []) & exists().where(broker.c.topic_defaults.is_not(None)))
)


async def brokers_changed(
    changes: ClusterTransaction, *, orderly: bool, before: BrokerDefaults | None = None
) -> None:
    """Recomputes the cluster's defaults after a broker has come or gone.

    Args:
        orderly: The broker registered or left on purpose. A default that depends on this change
            is then adopted after `CHANGE_AFTER`. A lease expiry cancels that wait instead.
        before: The brokers' earlier defaults, if a broker may have returned with edited ones.
    """
    change_at = func.now() + CHANGE_AFTER if orderly else None
    await changes.connection.execute(update(cluster).values(defaults_change_at=change_at))
    await compare_defaults(changes, before)


async def compare_defaults(
    changes: ClusterTransaction, before: BrokerDefaults | None = None
) -> bool:
    """Recomputes and stores the cluster's defaults, and returns whether they changed.

    `before` has the brokers' defaults before an operator's edit.
    """
    connection = changes.connection
    state = (await connection.execute(_STATE)).one()
    current = {default["key"]: ClusterDefault(**default) for default in state.defaults}
    brokers = await load_broker_defaults(connection)
    # `has_waited` is None if no waiting time was started, and otherwise whether that time is over.
    trigger = Trigger(
        edited=() if before is None else edited_keys(before, brokers),
        is_awaited=state.has_waited is not None,
        has_waited=bool(state.has_waited),
    )
    topic_configs: Sequence[Mapping[str, str]] = ()
    some_broker_differs = any(
        value != default.value
        for key, default in current.items()
        for value in values_of(key, brokers).values()
    )
    if some_broker_differs:  # only then does it matter whether a topic relies on a default
        topic_configs = (await connection.scalars(select(topic.c.configs).distinct())).all()
    rows = []
    for key in DELETING_KEYS:
        is_relied_on = any(relies_on(key, explicit, current.values()) for explicit in topic_configs)
        agreed = agree(key, current.get(key), brokers, trigger, is_relied_on=is_relied_on)
        if agreed:
            rows.append(asdict(agreed))
    if rows == state.defaults:
        return False
    await connection.execute(update(cluster).values(defaults=rows))
    return True


async def change_due_defaults(database: Database, signal: ChangeSignal) -> None:
    """Applies the changes of defaults whose waiting time has ended."""

    async def work(connection: AsyncConnection) -> None:
        changes = await change_log.begin(connection)
        await changes.finish(force=await compare_defaults(changes))

    if await database.scalar(_IS_DUE):
        await database.write(work)
        signal.changed(CLUSTER)
