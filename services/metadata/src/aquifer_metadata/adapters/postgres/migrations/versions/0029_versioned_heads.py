"""Puts the journal's head and the database position into their primary keys, so that an open
snapshot does not slow their updates.

Release 0.4.0 and earlier go on working: a trigger keeps each shard to one row, and their queries of
`database_position` include the table that inherits from it.
"""

from alembic import op

revision: str = "0029"
down_revision: str | None = "0028"

# Acts as ON CONFLICT DO NOTHING on the column that its argument names. Keys share 256 locks, so a
# bulk insert cannot exhaust them.
_INSERT_ONCE = """
CREATE FUNCTION insert_once() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE is_new boolean;
BEGIN
  PERFORM pg_advisory_xact_lock(CAST(TG_RELID AS int), hashtext(to_jsonb(NEW) ->> TG_ARGV[0]) & 255);
  EXECUTE format('SELECT NOT EXISTS (SELECT FROM %1$s WHERE %2$I = ($1).%2$I)', CAST(TG_RELID AS regclass), TG_ARGV[0])
    INTO is_new USING NEW;
  RETURN CASE WHEN is_new THEN NEW END;
END $$
"""


def upgrade() -> None:
    op.execute(_INSERT_ONCE)
    _key_shards_by("shard, head_sequence")
    op.execute(
        "CREATE TRIGGER insert_once BEFORE INSERT ON journal_shard FOR EACH ROW EXECUTE FUNCTION insert_once('shard')"
    )
    op.execute(
        "CREATE TABLE service_position (PRIMARY KEY (writer, number)) INHERITS (database_position)"
    )
    for table in ("database_position", "service_position"):
        op.create_index(f"{table}_by_number", table, ["number"])


def downgrade() -> None:
    op.execute("DROP FUNCTION insert_once CASCADE")
    _key_shards_by("shard")
    op.execute("INSERT INTO database_position SELECT * FROM service_position")
    op.drop_table("service_position")
    op.drop_index("database_position_by_number", "database_position")


def _key_shards_by(columns: str) -> None:
    op.execute(
        f"ALTER TABLE journal_shard DROP CONSTRAINT journal_shard_pkey, ADD PRIMARY KEY ({columns})"
    )
