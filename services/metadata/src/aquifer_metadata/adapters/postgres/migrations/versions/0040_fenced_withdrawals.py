"""Fences group coordinators whenever a withdrawal moves groups, even if a service of release 0.6.0
records the change.

The change counts as a registration that is gone, so that no earlier view may write to a group. The
end of a lease counts too while a broker has withdrawn, because that one's groups move when the last
broker of release 0.6.0 leaves.
"""

from alembic import op

revision: str = "0040"
down_revision: str | None = "0039"

_HAS_TURNED = "('withdrawn' = ANY (OLD.features)) <> ('withdrawn' = ANY (NEW.features))"


def upgrade() -> None:
    op.execute("""
CREATE FUNCTION fence_coordinators() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  UPDATE cluster SET removed_broker_epoch = version + 1
  WHERE 'withdrawn' = ANY (OLD.features) OR EXISTS (SELECT FROM broker WHERE alive AND 'withdrawn' = ANY (features));
  RETURN NULL;
END $$""")
    op.execute(f"""
CREATE TRIGGER fence_coordinators AFTER UPDATE OF alive, features ON broker FOR EACH ROW
WHEN (OLD.alive AND OLD.broker_epoch = NEW.broker_epoch AND (NOT NEW.alive OR {_HAS_TURNED}))
EXECUTE FUNCTION fence_coordinators()""")


def downgrade() -> None:
    op.execute("DROP FUNCTION fence_coordinators CASCADE")
