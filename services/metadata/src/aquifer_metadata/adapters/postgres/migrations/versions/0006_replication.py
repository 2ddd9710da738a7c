"""State for elections and reassignments. Constant defaults avoid a table rewrite."""

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects.postgresql import ARRAY, JSONB

revision: str = "0006"
down_revision: str | None = "0005"

_REPLICA_LISTS = ("original_replicas", "offline_replicas", "last_known_isr")


def upgrade() -> None:
    op.add_column(
        "broker", sa.Column("features", ARRAY(sa.Text()), nullable=False, server_default="{}")
    )
    for name in _REPLICA_LISTS:
        op.add_column(
            "topic_partition",
            sa.Column(name, ARRAY(sa.Integer()), nullable=False, server_default="{}"),
        )
    op.add_column(
        "topic_partition", sa.Column("log_ends", JSONB(), nullable=False, server_default="{}")
    )


def downgrade() -> None:
    op.drop_column("broker", "features")
    for name in (*_REPLICA_LISTS, "log_ends"):
        op.drop_column("topic_partition", name)
