"""Lets deleted topics be forgotten and found by their time, finds paused topics, and bounds a
partition's highest offsets.
"""

import sqlalchemy as sa
from alembic import op

from aquifer_metadata.adapters.postgres.migrations.online_indexes import build_index

revision: str = "0032"
down_revision: str | None = "0031"

# It counts from the new row, so a leader keeps its own offsets even if higher epochs were given up.
_KEEP_RECENT_EPOCHS = """
CREATE FUNCTION keep_recent_epochs() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  EXECUTE format('DELETE FROM %1$s WHERE topic_id = $1 AND partition = $2 AND leader_epoch <= (
    SELECT leader_epoch FROM %1$s WHERE topic_id = $1 AND partition = $2 AND leader_epoch <= $3
    ORDER BY leader_epoch DESC OFFSET 32 LIMIT 1)', CAST(TG_RELID AS regclass))
  USING NEW.topic_id, NEW.partition, NEW.leader_epoch;
  RETURN NULL;
END $$
"""


def upgrade() -> None:
    build_index(
        "remote_log_partition_deleted",
        "remote_log_partition",
        ["delete_event_timestamp_ms"],
        "delete_state = 2",
    )
    build_index("topic_paused", "topic", ["topic_id"], "configs ? 'aquifer.expiration.paused'")
    op.add_column(
        "cluster", sa.Column("forgotten_ms", sa.BigInteger, nullable=False, server_default="0")
    )
    op.execute(_KEEP_RECENT_EPOCHS)
    op.execute(
        "CREATE TRIGGER keep_recent_epochs AFTER INSERT ON remote_log_epoch"
        " FOR EACH ROW WHEN (NEW.leader_epoch >= 32) EXECUTE FUNCTION keep_recent_epochs()"
    )


def downgrade() -> None:
    op.drop_index("remote_log_partition_deleted", "remote_log_partition")
    op.drop_index("topic_paused", "topic")
    op.drop_column("cluster", "forgotten_ms")
    op.execute("DROP FUNCTION keep_recent_epochs CASCADE")
