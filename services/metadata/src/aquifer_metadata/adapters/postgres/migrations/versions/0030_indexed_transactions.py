"""Indexes transactional ids for timeouts and expiry, and puts their version into the primary key,
as 0029 did for the journal's head.
"""

from alembic import op

from aquifer_metadata.adapters.postgres.migrations.online_indexes import build_index, drop_index

revision: str = "0030"
down_revision: str | None = "0029"

_TABLE = "transaction_log"
_UNFINISHED = "phase IN ('Ongoing', 'PrepareCommit', 'PrepareAbort')"


def upgrade() -> None:
    build_index(
        f"{_TABLE}_unsettled", _TABLE, ["transactional_id"], f"{_UNFINISHED} OR partitions <> '[]'"
    )
    build_index(f"{_TABLE}_finished", _TABLE, ["updated_ms"], f"NOT ({_UNFINISHED})")
    _key_by("transactional_id", "version")
    op.execute(
        f"CREATE TRIGGER insert_once BEFORE INSERT ON {_TABLE} FOR EACH ROW EXECUTE FUNCTION "
        "insert_once('transactional_id')"
    )


def downgrade() -> None:
    drop_index(f"{_TABLE}_unsettled", _TABLE)
    drop_index(f"{_TABLE}_finished", _TABLE)
    _key_by("transactional_id")
    op.execute(f"DROP TRIGGER insert_once ON {_TABLE}")


def _key_by(*columns: str) -> None:
    build_index(f"{_TABLE}_next_key", _TABLE, columns, unique=True)
    op.execute(
        f"ALTER TABLE {_TABLE} DROP CONSTRAINT {_TABLE}_pkey,"
        f" ADD CONSTRAINT {_TABLE}_pkey PRIMARY KEY USING INDEX {_TABLE}_next_key"
    )
