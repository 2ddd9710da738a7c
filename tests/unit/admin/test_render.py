"""Tables, JSON and number formatting."""

import io
import json
from typing import Any

import pytest
from aquifer_admin.output import documents
from aquifer_admin.output.values import as_text, as_time
from aquifer_admin.terminal.render import (
    Column,
    Report,
    details,
    emit,
    progress_by_bytes,
    stacked,
    table,
)
from aquifer_core.text.amounts import as_bytes, as_duration
from hypothesis import given, settings
from hypothesis import strategies as st
from rich.console import Console

_COLUMNS = (
    Column(key="topic", header="TOPIC"),
    Column(key="size_bytes", header="SIZE", show=as_bytes, justify="right"),
)


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (None, "-"),
        (0, "0 B"),
        (1023, "1023 B"),
        (1024, "1.0 KiB"),
        (1536 * 1024, "1.5 MiB"),
        (3 << 50, "3.0 PiB"),
        (5 << 62, "20480.0 PiB"),
    ],
)
def test_bytes_are_shown_in_the_largest_unit_that_fits(value: int | None, text: str) -> None:
    assert as_bytes(value) == text


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (None, "-"),
        (0, "0ms"),
        (999, "999ms"),
        (12_500, "12.5s"),
        (200_000, "3m20s"),
        (3_600_000, "1h0m"),
        (18_600_000, "5h10m"),
        (183_600_000, "2d3h"),
    ],
)
def test_durations_are_shown_in_two_units(value: int | None, text: str) -> None:
    assert as_duration(value) == text


def test_times_are_utc_with_milliseconds() -> None:
    assert as_time(1_700_000_000_123) == "2023-11-14T22:13:20.123Z"
    assert as_time(None) == "-"


def test_out_of_range_time_is_shown_as_a_number() -> None:
    assert as_time(2**62) == str(2**62)


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (None, "-"),
        (True, "yes"),
        ([1, 2], "1,2"),
        ([], "-"),
        ({"a": 1, "b": None}, "a=1 b=-"),
        ({}, "-"),
        ("text", "text"),
    ],
)
def test_every_kind_of_value_has_a_text(value: Any, text: str) -> None:
    assert as_text(value) == text


def test_report_renders_as_a_table(capsys: pytest.CaptureFixture[str]) -> None:
    rows: list[documents.Document] = [
        {"topic": "orders", "size_bytes": 2048},
        {"topic": "a[bold]b", "size_bytes": None},
    ]
    body = stacked(table("Topics", _COLUMNS, rows), details("First", _COLUMNS, rows[0]))
    emit(Report(document={}, body=body), as_json=False)
    lines = [line.rstrip() for line in capsys.readouterr().out.splitlines()]
    assert lines == [
        "Topics",
        "TOPIC        SIZE",
        "orders    2.0 KiB",
        "a[bold]b        -",
        "",
        "First",
        "TOPIC  orders",
        "SIZE   2.0 KiB",
    ]


def test_brackets_in_titles_and_texts_are_shown(capsys: pytest.CaptureFixture[str]) -> None:
    """Rich would take `[fe80::1]` for markup and leave it out, and fail on `[/tmp]`."""
    rows: list[documents.Document] = [{"topic": "a-topic-of-some-length", "size_bytes": 1}]
    body = stacked(
        table("At [fe80::1]:7200", _COLUMNS, rows, caption="in [/tmp]"),
        details("Of [a]", _COLUMNS, rows[0]),
        "Down: metadata at [fe80::1]:7200.",
    )
    emit(Report(document={}, body=body), as_json=False)
    lines = [line.rstrip() for line in capsys.readouterr().out.splitlines()]
    assert lines[0] == "At [fe80::1]:7200"
    assert lines[3] == "in [/tmp]"
    assert lines[5] == "Of [a]"
    assert lines[-1] == "Down: metadata at [fe80::1]:7200."


def test_a_table_without_rows_says_so(capsys: pytest.CaptureFixture[str]) -> None:
    emit(Report(document={}, body=table("Topics", _COLUMNS, [])), as_json=False)
    assert capsys.readouterr().out == "Topics: none\n"


def test_report_renders_as_one_json_document(capsys: pytest.CaptureFixture[str]) -> None:
    document = {"topics": [{"topic": "a\nb", "size_bytes": 1}]}
    emit(Report(document=document, body="never shown"), as_json=True)
    assert json.loads(capsys.readouterr().out) == document


def shown(capsys: pytest.CaptureFixture[str], columns, *rows) -> list[str]:
    documents = [dict(zip((each.key for each in columns), row, strict=True)) for row in rows]
    emit(Report(document={}, body=table("Topics", columns, documents)), as_json=False)
    lines = [line.rstrip() for line in capsys.readouterr().out.splitlines()[1:]]
    assert max(map(len, lines)) <= 120
    return lines


def test_text_is_wrapped_in_its_column(capsys: pytest.CaptureFixture[str]) -> None:
    columns = (*_COLUMNS, Column(key="error", header="ERROR", wraps=True))
    _, first, second = shown(capsys, columns, ("orders", 1, "why " * 40))
    assert first == "orders   1 B  " + " ".join(["why"] * 26)
    assert second == " " * 14 + " ".join(["why"] * 14)


def test_headings_are_split_before_a_column_moves(capsys: pytest.CaptureFixture[str]) -> None:
    columns = [Column(key=str(each), header="REMOTE BYTES") for each in range(10)]
    upper, lower, row = shown(capsys, columns, range(10))
    assert (upper.split(), lower.split()) == (["REMOTE"] * 10, ["BYTES"] * 10)
    assert row.split() == list("0123456789")


def test_columns_that_do_not_fit_go_below_their_row(capsys: pytest.CaptureFixture[str]) -> None:
    columns = [Column(key=each, header=each.upper()) for each in "abcd"]
    values = [each * 35 for each in "abcd"]
    assert shown(capsys, columns, values, ["x", "y", "z", None])[1:] == [
        "  ".join(values[:3]),
        f"    D: {values[3]}",
        f"{'x':37}{'y':37}z",
    ]


def test_one_long_name_does_not_disturb_other_rows(capsys: pytest.CaptureFixture[str]) -> None:
    lines = shown(capsys, _COLUMNS, ("t" * 118, 1), ("t" * 249, 2), ("orders", 3))
    assert lines[1:3] == ["t" * 118, "         1 B"]
    assert "".join(lines[3:6]) == "t" * 249
    assert lines[6:] == ["         2 B", "orders   3 B"]


@given(
    widths=st.lists(st.tuples(st.integers(1, 150), st.booleans()), min_size=1, max_size=12),
    width=st.integers(20, 160),
)
@settings(max_examples=40, deadline=None, derandomize=True)
def test_a_table_fits_any_width_and_loses_nothing(widths, width) -> None:
    columns = [Column(key=str(n), header="A B", wraps=each[1]) for n, each in enumerate(widths)]
    row = {str(n): "x" * each[0] for n, each in enumerate(widths)}
    console = Console(file=io.StringIO(), width=width)
    console.print(table("T", columns, [row]), crop=False)
    text = console.file.getvalue()
    assert max(len(line) for line in text.splitlines()) <= width
    assert text.count("x") == sum(each[0] for each in widths)


def test_progress_is_silent_when_standard_error_is_not_a_terminal(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with progress_by_bytes() as progress:
        bar = progress.add_task("verifying", total=10)
        progress.advance(bar, 10)
    captured = capsys.readouterr()
    assert (captured.out, captured.err) == ("", "")
