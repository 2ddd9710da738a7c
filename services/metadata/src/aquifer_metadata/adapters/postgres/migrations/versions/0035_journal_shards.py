"""Each partition's shard, each shard's load, the shards that a coordinator wants, and the release
of an older process.

The defaults are what release 0.4.0 and earlier mean by the rows that they write. Their services
would export manifests and restore topics without shards, and a pooler hides them. A trigger
therefore records them, or refuses them once there is a second shard.
"""

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects.postgresql import ARRAY

revision: str = "0035"
down_revision: str | None = "0034"

# Older services report the error's class as an outage, so their callers retry. See 0031 for the search path.
_CHECK_KNOWS_SHARDS = """
CREATE FUNCTION check_knows_shards() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog AS $$
BEGIN
  PERFORM set_config('search_path', quote_ident(TG_TABLE_SCHEMA), true);
  IF EXISTS (SELECT FROM journal_shard WHERE shard > 0) THEN
    RAISE 'the journal has several shards; upgrade this metadata service' USING ERRCODE = 'cannot_connect_now';
  END IF;
  INSERT INTO older_process (caller, release, seen_at) VALUES ('a metadata service', '0.4.0', now())
  ON CONFLICT (caller) DO UPDATE SET seen_at = excluded.seen_at;
  RETURN NULL;
END $$
"""
# Every change of the cluster raises the first, and every export the second.
_COUNTERS = {"cluster": "version", "cluster_recovery": "manifest_sequence"}


def create_triggers() -> None:
    op.execute(_CHECK_KNOWS_SHARDS)
    for table, counter in _COUNTERS.items():
        op.execute(
            f"CREATE TRIGGER check_knows_shards AFTER UPDATE ON {table} FOR EACH ROW WHEN "
            f"(NEW.{counter} > OLD.{counter} AND current_setting('aquifer.knows_shards', true) IS "
            "DISTINCT FROM 'on') EXECUTE FUNCTION check_knows_shards()"
        )


def upgrade() -> None:
    # First, as in every transaction that changes the cluster.
    op.execute("LOCK TABLE cluster IN EXCLUSIVE MODE")
    create_triggers()
    op.add_column(
        "topic_partition", sa.Column("shard", sa.Integer, nullable=False, server_default="0")
    )
    op.add_column(
        "older_process", sa.Column("release", sa.Text, nullable=False, server_default="0.3.0")
    )
    # In the order in which a running claim locks these tables.
    for name in ("load", "batches_per_s"):
        op.add_column(
            "journal_shard", sa.Column(name, sa.Double, nullable=False, server_default="0")
        )
    op.add_column("coordinator", sa.Column("wanted", ARRAY(sa.Integer)))


def downgrade() -> None:
    op.execute("DROP FUNCTION check_knows_shards() CASCADE")
    op.drop_column("coordinator", "wanted")
    for name in ("load", "batches_per_s"):
        op.drop_column("journal_shard", name)
    op.drop_column("older_process", "release")
    op.drop_column("topic_partition", "shard")
