"""Adds the cluster level, which replaces the trigger that detected old services."""

import importlib

import sqlalchemy as sa
from alembic import op

revision: str = "0051"
down_revision: str | None = "0050"


def upgrade() -> None:
    op.add_column("cluster", sa.Column("level", sa.Integer, nullable=False, server_default="1"))
    op.execute("DROP FUNCTION check_knows_shards() CASCADE")


def downgrade() -> None:
    op.drop_column("cluster", "level")
    versions = "aquifer_metadata.adapters.postgres.migrations.versions"
    importlib.import_module(f"{versions}.0035_journal_shards").create_triggers()
