"""Gives the rows of a statement named and typed fields."""

import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache, partial
from types import NoneType, UnionType
from typing import Any, Final, NamedTuple, get_args, get_type_hints

from aquifer_core.ids import KafkaUuid
from sqlalchemy import Executable
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.driver_statement import DriverStatement

# The driver's values have no static types. They get those of the fields here.
type _Values = Sequence[Any]


class Query[R: tuple[object, ...]]:
    """A statement together with the `NamedTuple` that describes its rows.

    The statement's columns must have the names of the fields, in the same order. Two types of field
    get more than a column's value:

    - A `KafkaUuid` is converted from a column of the type `uuid`.
    - Another `NamedTuple` takes the next columns for its own fields, so that statements can share a
      group of columns. If the field may be None, it is None when the first of those columns is
      null, as after an outer join without a match.

    Name the columns of a table instead of selecting `*`. During an upgrade, this release runs on
    the next one's schema, which may have more.
    """

    def __init__(self, row_type: type[R], statement: Executable | DriverStatement) -> None:
        self.statement: Final = statement
        self._row_type = row_type
        self._layout = _layout_of(row_type)

    async def rows(
        self, connection: AsyncConnection, values: Mapping[str, object] | None = None
    ) -> list[R]:
        """Runs the statement, and returns all rows.

        Raises:
            TypeError: The result's columns are not the row type's fields, even if it has no rows.
        """
        rows: Sequence[_Values]
        if isinstance(self.statement, DriverStatement):
            columns, rows = await self.statement.execute(connection, values or {})
            self.check_columns(columns)
        else:
            result = await connection.execute(self.statement, values)
            self.check_columns(result.keys())
            rows = result.all()
        return list(map(self._layout.convert, rows))

    async def one_or_none(
        self, connection: AsyncConnection, values: Mapping[str, object] | None = None
    ) -> R | None:
        """Runs a statement that finds at most one row, and returns that row."""
        if not (rows := await self.rows(connection, values)):
            return None
        [row] = rows
        return row

    def check_columns(self, names: Iterable[str]) -> None:
        """Raises `TypeError` unless the names of a result's columns are those of the fields."""
        if (columns := tuple(names)) != self._layout.columns:
            raise TypeError(
                f"{self._row_type.__qualname__} needs the columns"
                f" {', '.join(self._layout.columns)}, but its statement returns {', '.join(columns)}"
            )


class _Layout(NamedTuple):
    """The names of the columns that a type is made of, and the function that makes it."""

    columns: tuple[str, ...]
    convert: Callable[[_Values], Any]


class _ConvertedField(NamedTuple):
    """A field that is not just a column's value, and the position of its columns."""

    columns: slice
    convert: Callable[[_Values], Any]
    is_optional: bool


@cache
def _layout_of(row_type: type[tuple[object, ...]]) -> _Layout:
    """Returns the columns that a `NamedTuple` needs, and the function that builds it from a row.

    A `KafkaUuid` field is converted from one column, and a nested `NamedTuple` from several.
    """
    columns: list[str] = []
    converted: list[_ConvertedField] = []
    for name, annotation in get_type_hints(row_type).items():
        start = len(columns)
        # For a field of type `X | None`, these are X and NoneType.
        alternatives = get_args(annotation) if isinstance(annotation, UnionType) else (annotation,)
        if (layout := _layout_of_field(name, alternatives[0])) is None:
            columns.append(name)
        else:
            columns += layout.columns
            position = slice(start, len(columns))
            converted.append(_ConvertedField(position, layout.convert, NoneType in alternatives))

    # `make` builds the tuple without the constructor's check of the number of values, which is
    # needless because `Query` has checked the columns.
    make = partial(tuple.__new__, row_type)
    # The last field comes first, so that replacing its columns does not move those of the others.
    converted.reverse()

    def convert(row: _Values) -> object:
        values = list(row)
        for position, convert_field, is_optional in converted:
            field_values = values[position]
            is_absent = is_optional and field_values[0] is None
            field_value = None if is_absent else convert_field(field_values)
            # `position` is a slice, so this replaces all the field's columns with one value.
            values[position] = (field_value,)
        return make(values)

    return _Layout(tuple(columns), convert if converted else make)


def _layout_of_field(name: str, field_type: Any) -> _Layout | None:
    """Returns None for a field that takes the value of one column as it is."""
    if field_type is KafkaUuid:
        return _Layout((name,), _kafka_uuid)
    return _layout_of(field_type) if hasattr(field_type, "_fields") else None


def _kafka_uuid(values: Sequence[uuid.UUID]) -> KafkaUuid:
    [value] = values
    return KafkaUuid(value.bytes)
