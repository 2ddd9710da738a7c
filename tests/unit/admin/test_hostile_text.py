"""Values from the cluster cannot drive the terminal, add rows or shift columns."""

import json

import pytest
from aquifer_admin import cli
from aquifer_admin.terminal.render import Column, Report, details, emit, stacked, table
from rich.cells import cell_len
from rich.table import Table
from rich.text import Text

HOSTILE = "注\x1b[2J\x07\t\r\n\x9b\u202e\u2028\ud800[/x]:smile:"
SHOWN = r"注\x1b[2J\x07\t\r\n\x9b\u202e\u2028\ud800[/x]:smile:"
COLUMNS = (Column(key="name", header="NAME"), Column(key="size", header="SIZE"))
ROWS = [{"name": HOSTILE, "size": 1}, {"name": "plain", "size": 2}]


def printed(capsys, body) -> list[str]:
    emit(Report(document={}, body=body), as_json=False)
    return [line.rstrip(" ") for line in capsys.readouterr().out.split("\n")[:-1]]


def test_a_table_keeps_its_rows_and_columns(capsys):
    _, header, first, second = printed(capsys, table("Groups", COLUMNS, ROWS))
    assert first == f"{SHOWN}  1"
    assert cell_len(header.removesuffix("SIZE")) + 1 == cell_len(first) == cell_len(second)


@pytest.mark.parametrize(
    "body",
    [
        HOSTILE,
        stacked(HOSTILE),
        table(HOSTILE, COLUMNS, []),
        table(HOSTILE, COLUMNS, ROWS, caption=HOSTILE),
        details(HOSTILE, [Column(key="name", header=HOSTILE)], ROWS[0]),
        details("Lines", [Column(key="keys", header="KEYS", show=list)], {"keys": [HOSTILE, "b"]}),
        Table(HOSTILE),
    ],
    ids=["text", "stacked", "empty", "table", "details", "lines", "own table"],
)
def test_every_kind_of_report_shows_escapes(capsys, body):
    lines = printed(capsys, body)
    assert all(line.isprintable() for line in lines)
    assert any(SHOWN in line for line in lines)


def test_a_command_that_builds_its_own_text_is_covered(capsys):
    assert printed(capsys, Text("a\x1b[2Jb")) == [r"a\x1b[2Jb"]


def test_json_is_printable_and_unchanged(capsys):
    emit(Report(document={HOSTILE: HOSTILE + "\x7f"}, body="", errors=[HOSTILE]), as_json=True)
    out, err = capsys.readouterr()
    assert json.loads(out) == {HOSTILE: HOSTILE + "\x7f"}
    assert out.replace("\n", "").isprintable()
    assert err.removesuffix("\n").isprintable()


def test_an_error_is_one_printable_line(capsys):
    assert cli.main(["topics", "list", "--\x1b[2J\n\u202e"]) == 2
    assert capsys.readouterr().err.removesuffix("\n").isprintable()


@pytest.mark.parametrize("secret", ["Tr0ub4dor" * 4, "-----BEGIN KEY-----\n" + "Tr0ub4dor" * 99])
@pytest.mark.parametrize("option", ["--token-file", "--tls-key"])
def test_a_secret_in_place_of_its_file_is_not_quoted(capsys, option, secret):
    assert cli.main(["topics", "list", f"{option}={secret}"]) == 2
    error = capsys.readouterr().err
    assert option in error
    assert "Tr0ub4dor" not in error
