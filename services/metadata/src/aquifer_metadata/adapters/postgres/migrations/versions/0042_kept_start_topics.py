"""Names the topic of a kept start, because after a rebuild no other row may be left of a topic that
Apache Kafka has deleted.
"""

import sqlalchemy as sa
from alembic import op

revision: str = "0042"
down_revision: str | None = "0041"


def upgrade() -> None:
    op.add_column("kept_start", sa.Column("topic", sa.Text))


def downgrade() -> None:
    op.drop_column("kept_start", "topic")
