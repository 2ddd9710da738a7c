"""Records where the segments end that a rebuild has found in the trash."""

import sqlalchemy as sa
from alembic import op

revision: str = "0052"
down_revision: str | None = "0051"

# A rebuild of the last day has not recorded them. The end of tiering has raised each log's bound to
# the end of its segments or beyond.
_AFTER_RECENT_REBUILD = """
INSERT INTO trashed_end
SELECT topic_id, partition, start_offset, number / 1000, 86400000 FROM partition_bounds b, ONLY database_position
WHERE writer = repeat('0', 16) AND to_timestamp(number / 1000000) > now() - interval '1 day' AND start_offset > 0
  AND NOT EXISTS (SELECT FROM remote_log_partition p WHERE (p.topic_id, p.partition) = (b.topic_id, b.partition))
"""


def upgrade() -> None:
    op.create_table(
        "trashed_end",
        sa.Column("topic_id", sa.Uuid, primary_key=True),
        sa.Column("partition", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("end_offset", sa.BigInteger, nullable=False),
        sa.Column("deleted_ms", sa.BigInteger, nullable=False),
        sa.Column("keep_ms", sa.BigInteger, nullable=False),
    )
    op.execute(_AFTER_RECENT_REBUILD)


def downgrade() -> None:
    op.drop_table("trashed_end")
