"""Lets acknowledgements wait for the cluster manifest. No existing row is read or written."""

import sqlalchemy as sa
from alembic import op

revision: str = "0053"
down_revision: str | None = "0052"

_EVENTS = {"INSERT": "NEW", "UPDATE": "NEW", "DELETE": "OLD"}


def upgrade() -> None:
    op.create_table(
        "awaited_manifest",
        sa.Column("id", sa.SmallInteger, primary_key=True, autoincrement=False),
        sa.Column("wanted_sequence", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("stored_sequence", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("overdue_since", sa.DateTime(timezone=True)),
        sa.Column("claimed_until", sa.DateTime(timezone=True)),
    )
    op.add_column("group_offset", sa.Column("is_exposed", sa.Boolean))
    op.add_column(
        "transaction_log",
        sa.Column("decided_epoch", sa.Integer, nullable=False, server_default="0"),
    )
    for event, rows in _EVENTS.items():
        op.execute(
            f"CREATE TRIGGER mark_{event} AFTER {event} ON scram_credential"
            f" REFERENCING {rows} TABLE AS changed EXECUTE FUNCTION mark_settings()"
        )
    op.execute(
        "CREATE TRIGGER mark_truncate AFTER TRUNCATE ON scram_credential EXECUTE FUNCTION mark_horizon()"
    )


def downgrade() -> None:
    for event in (*_EVENTS, "truncate"):
        op.execute(f"DROP TRIGGER mark_{event} ON scram_credential")
    op.drop_column("transaction_log", "decided_epoch")
    op.drop_column("group_offset", "is_exposed")
    op.drop_table("awaited_manifest")
