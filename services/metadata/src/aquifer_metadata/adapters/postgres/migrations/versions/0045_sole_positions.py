"""Lets a change and its database position share a commit, which is safe only if no higher position can commit first.

Whoever adds a position holds a shared lock until its commit. That is a trigger's work, so earlier releases do it too.
"""

from alembic import op

revision: str = "0045"
down_revision: str | None = "0044"

_LOCK = 0x504F534E
_SHARE = f"""
CREATE FUNCTION share_positions() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN PERFORM pg_advisory_xact_lock_shared({_LOCK}); RETURN NEW; END $$
"""
_MAY_NOT_BE_ALONE = (
    "current_setting('transaction_isolation') <> 'read committed'"
    f" OR NOT pg_try_advisory_xact_lock({_LOCK})"
)
# NULL if another position is uncommitted. The query needs a snapshot of its own, which is taken after the lock.
_NEWEST = f"""
CREATE FUNCTION newest_position_alone() RETURNS bigint LANGUAGE plpgsql SET enable_seqscan = off AS $$
BEGIN
  IF {_MAY_NOT_BE_ALONE} THEN RETURN NULL; END IF;
  RETURN coalesce((SELECT number FROM database_position ORDER BY number DESC LIMIT 1), 0);
END $$
"""


def upgrade() -> None:
    op.execute(_SHARE)
    op.execute(_NEWEST)
    for table in ("database_position", "service_position"):
        op.execute(
            f"CREATE TRIGGER share_positions BEFORE INSERT ON {table} FOR EACH ROW EXECUTE FUNCTION share_positions()"
        )


def downgrade() -> None:
    op.execute("DROP FUNCTION share_positions, newest_position_alone CASCADE")
