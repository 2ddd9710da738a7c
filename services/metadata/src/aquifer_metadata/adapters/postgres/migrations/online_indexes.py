"""Builds and drops indexes without blocking reads or writes.

PostgreSQL does this only outside transactions. An interrupted build leaves an invalid index, which the next
attempt drops and rebuilds. A completed build is detected and kept.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import structlog
from alembic import context, op
from sqlalchemy import Connection, text

from aquifer_metadata.adapters.postgres.engine.session import is_pooled

logger = structlog.get_logger(__name__)

_IS_VALID = text("""
SELECT i.indisvalid AND i.indisready FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid
WHERE c.relname = :name AND pg_table_is_visible(i.indrelid)
""")
_SET_LOCK_TIMEOUT = text("SELECT set_config('lock_timeout', :wait, false)")


def build_index(
    name: str, table: str, columns: Sequence[str], where: str | None = None, *, unique: bool = False
) -> None:
    """Builds an index concurrently; idempotent, even after an interruption.

    Commits the migration's earlier steps. Waits up to `index_wait_s` of `migrate` for older transactions,
    without blocking them.
    """
    with _outside_of_transactions() as connection:
        is_valid = connection.scalar(_IS_VALID, {"name": name})
        if is_valid:
            return
        if is_valid is not None:  # None means that the index does not exist.
            logger.warning("unfinished_index_dropped", index=name, table=table)
            op.drop_index(name, table_name=table, postgresql_concurrently=True)
        logger.info("index_build_begun", index=name, table=table)
        op.create_index(
            name,
            table,
            list(columns),
            unique=unique,
            postgresql_where=None if where is None else text(where),
            postgresql_concurrently=True,
        )


def drop_index(name: str, table: str) -> None:
    """Drops an index concurrently; idempotent."""
    with _outside_of_transactions():
        op.drop_index(name, table_name=table, postgresql_concurrently=True, if_exists=True)


@contextmanager
def _outside_of_transactions() -> Iterator[Connection]:
    """Yields the migration's connection in autocommit mode, with `index_wait_s` as its lock timeout.

    Behind a connection pooler, the lock timeout is left unchanged.
    """
    wait_ms = round(context.config.attributes["index_wait_s"] * 1000)
    with op.get_context().autocommit_block():
        connection = op.get_bind()
        if is_pooled(connection):  # a session setting would leak to other clients
            yield connection
            return
        old_timeout = connection.scalar(text("SHOW lock_timeout"))
        connection.execute(_SET_LOCK_TIMEOUT, {"wait": str(wait_ms)})
        yield connection
        # This needs no `finally`, because the connection is not reused after a failure.
        connection.execute(_SET_LOCK_TIMEOUT, {"wait": old_timeout})
