"""Marks what each transaction changes, so that the cluster manifest, the audit and the offsets' upkeep read only that.

Triggers write the marks, so they also cover the writes of older services. No existing row is read or written.
"""

import sqlalchemy as sa
from alembic import op

revision: str = "0031"
down_revision: str | None = "0030"

_ALL = ("INSERT", "UPDATE", "DELETE")
# For each subject: the values of `group_id` and `topic` in its marks, and its tables.
_SUBJECTS = {
    "topic": (
        "'', topic_id::text",
        (
            *("topic", "topic_partition", "deleted_topic", "offset_gap", "partition_bounds"),
            *("coordinated_log", "coordinated_chunk"),
            *("remote_log_partition", "remote_log_segment_epoch"),
        ),
    ),
    "offsets": ("group_id, topic", ("group_offset",)),
    "group": ("group_id, ''", ("group_state",)),
    "share": ("group_id, topic_id::text", ("share_state",)),
    "settings": ("'', ''", ("broker_config", "task_pause", "acl", "client_quota")),
}
# Every other change of these rows also changes their partition's row.
_ONLY_DELETIONS = ("coordinated_chunk", "remote_log_segment_epoch")
# The caller's search path may lack the schema, as during a restore. The SET clause undoes the change on return.
_FUNCTION = """
CREATE FUNCTION mark_{name}() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog AS $$
BEGIN
  PERFORM set_config('search_path', quote_ident(TG_TABLE_SCHEMA), true);
  INSERT INTO change_mark (subject, xid, group_id, topic)
  SELECT '{name}', pg_current_xact_id()::text::bigint, * FROM ({keys}) keys ON CONFLICT DO NOTHING;
  RETURN NULL;
END $$
"""


def upgrade() -> None:
    op.add_column(
        "cluster", sa.Column("idle_versions", sa.BigInteger, nullable=False, server_default="0")
    )
    op.add_column("cluster_recovery", sa.Column("manifest_digest", sa.Text))
    op.create_table(
        "change_mark",
        sa.Column("subject", sa.Text, primary_key=True),
        sa.Column("xid", sa.BigInteger, primary_key=True, autoincrement=False),
        sa.Column("group_id", sa.Text, primary_key=True),
        sa.Column("topic", sa.Text, primary_key=True),
    )
    op.execute(_FUNCTION.format(name="horizon", keys="SELECT '' AS group_id, '' AS topic"))
    for subject, (key, tables) in _SUBJECTS.items():
        op.execute(_FUNCTION.format(name=subject, keys=f"SELECT DISTINCT {key} FROM changed"))
        for table in tables:
            for event in ("DELETE",) if table in _ONLY_DELETIONS else _ALL:
                op.execute(
                    f"CREATE TRIGGER mark_{event} AFTER {event} ON {table} REFERENCING "
                    f"{'OLD' if event == 'DELETE' else 'NEW'} TABLE AS changed EXECUTE FUNCTION "
                    f"mark_{subject}()"
                )
            op.execute(
                f"CREATE TRIGGER mark_truncate AFTER TRUNCATE ON {table} EXECUTE FUNCTION mark_horizon()"
            )


def downgrade() -> None:
    op.drop_column("cluster", "idle_versions")
    op.drop_column("cluster_recovery", "manifest_digest")
    for name in (*_SUBJECTS, "horizon"):
        op.execute(f"DROP FUNCTION mark_{name}() CASCADE")
    op.drop_table("change_mark")
