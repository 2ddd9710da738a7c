"""Tells brokers which topics must tier their deleted records before they let go of them."""

import math
from typing import Final

from aquifer_core.cluster_metadata.trash import TrashRules
from aquifer_core.ports import Clock
from sqlalchemy import text

from aquifer_metadata.adapters.postgres.cluster.deleted_topics import DATABASE_NOW_MS
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.domain.trash import TrashPolicy

_INTERVAL_S: Final = 30.0
_REBUILD_JUMP: Final = 100_000
"""A rebuild raises the cluster's version by more than this."""
# A step is stored as an array, in which 1 is its end offset and 4 the end of its grace period.
_OWING_UNTIERED: Final = text(f"""
SELECT DISTINCT p.topic
FROM kept_start k
JOIN remote_log_partition p USING (topic_id, partition)
CROSS JOIN jsonb_array_elements(k.steps) step
WHERE (step ->> 4)::bigint > {DATABASE_NOW_MS}
  AND (step ->> 1)::bigint > (
    SELECT coalesce(max(highest_offset) + 1, 0)
    FROM remote_log_epoch x
    WHERE (x.topic_id, x.partition) = (k.topic_id, k.partition))
""")


class BrokerTrashRules:
    """The trash rules that brokers are sent.

    These are the policy's rules, with one exception. An operator may turn off a topic's trash while
    some of its deleted records are in their grace period and not tiered yet. The trash then *owes*
    those records. As long as it owes any, brokers are told that every topic has a trash, so that
    they still tier the records.
    """

    def __init__(self, database: Database, policy: TrashPolicy, clock: Clock) -> None:
        self._database = database
        self._policy = policy
        self._clock = clock
        self._is_owing = True
        self._checked_s = -math.inf
        self._version = 0

    def rules(self) -> TrashRules:
        """Returns the rules for brokers, which only ask whether a grace period is above 0."""
        rules = self._policy.rules()
        return TrashRules(grace_ms=max(rules.grace_ms, 1)) if self._is_owing else rules

    async def refresh(self, version: int) -> None:
        """Checks whether the trash still owes records. It queries at most every `_INTERVAL_S`.

        The checks stop once nothing is owed, because only a restart or a rebuild can change that.
        A jump in `version`, the cluster's version, reveals a rebuild and starts the checks again.
        """
        may_be_rebuilt = abs(version - self._version) > _REBUILD_JUMP
        if may_be_rebuilt:
            self._is_owing, self._checked_s = True, -math.inf
        self._version = version
        if not self._is_owing or self._clock.monotonic_s() < self._checked_s + _INTERVAL_S:
            return
        rules = self._policy.rules()
        every_topic_has_trash = rules.grace_ms and not rules.final_topics
        if every_topic_has_trash:
            self._is_owing = False
            return
        async with self._database.deadline(statements=1):
            rows = await self._database.rows(_OWING_UNTIERED, {})
        # The rows name the topics with untiered records in their grace period. Those records are
        # owed if the policy gives the topic no trash.
        self._is_owing = any(not rules.grace_ms_of(row.topic, {}) for row in rows)
        self._checked_s = self._clock.monotonic_s()
