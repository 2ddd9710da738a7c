"""The topics that brokers host: those that exist, and the hidden ones in the trash.

A hidden topic keeps its rows in every table that is keyed by topic id. Only its own row moves to
`deleted_topic`, which frees its name. So a query of `topic` finds what clients see, and whatever
protects records reads this union instead.
"""

from typing import Final

from sqlalchemy import Boolean, Text, Uuid, column, text
from sqlalchemy.dialects.postgresql import JSONB

IS_HIDDEN: Final = "partitions = '[]'"
"""SQL that is true of a row of `deleted_topic` whose partitions have rows of their own."""
_UNION: Final = f"""
SELECT topic_id, name, configs, false AS is_hidden, paused_by_restore FROM topic
UNION ALL SELECT topic_id, name, configs, true, true FROM deleted_topic WHERE {IS_HIDDEN}
"""
HOSTED: Final = f"({_UNION})"
"""SQL for the union, which needs an alias."""

hosted_topic: Final = (
    text(_UNION)
    .columns(
        column("topic_id", Uuid),
        column("name", Text),
        column("configs", JSONB),
        column("is_hidden", Boolean),
        column("paused_by_restore", Boolean),
    )
    .subquery("hosted_topic")
)
