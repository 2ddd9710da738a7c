"""Every command that a message, a help text or a page of the console shows is accepted by its parser."""

import ast
import html
import re
import shlex
from functools import cache

import pytest
import typer
from aquifer_admin import cli
from aquifer_admin.terminal.render import Column, Report, emit, sentences, stacked, table
from aquifer_core.text.escaping import shell_arguments
from aquifer_standalone.cli import _parser
from fixtures.deployment.members import ROOT

_COMMAND = re.compile(r"(?:`|<code>)(aquifer(?:-standalone)? [^`<]+)")
_UNMARKED = re.compile(r"\b(?:[Rr]un|[Ss]ee|with) aquifer(?:-standalone)? [a-z]")
_NUMBER_TO_FILL_IN = re.compile(r"\b(?:N|PORT|[A-Z_]*ID)\b")
_STANDALONE_BUILDER = "command_on"
_AWKWARD_NAME = "-a"


def _sample(node):
    """What an expression in a message may print. Names start with a dash, as Kafka allows."""
    match node:
        case ast.Constant(value=value):
            return str(value)
        case ast.JoinedStr(values=parts):
            return "".join(map(_sample, parts))
        case ast.FormattedValue(value=value):
            return _sample(value)
        case ast.Call(func=ast.Name(id="shell_arguments")):
            given = [each.value for each in node.keywords if not isinstance(each.value, ast.Name)]
            return shell_arguments(*map(_sample, node.args), options="".join(map(_sample, given)))
        case ast.Call(func=ast.Name(id=name)) if name == _STANDALONE_BUILDER:
            given = [each for each in node.args[1:] if not isinstance(each, ast.Starred)]
            return " ".join(["aquifer-standalone", *map(_sample, given), "--data folder"])
    return _AWKWARD_NAME if re.search("name|topic|group|segment", ast.unparse(node)) else "1"


def _strings(node):
    """Each string, and whether it is a docstring."""
    if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
        yield _sample(node.value), True
    elif isinstance(node, ast.Constant | ast.JoinedStr):
        yield _sample(node), False
    else:
        for child in ast.iter_child_nodes(node):
            yield from _strings(child)


@cache
def _texts():
    found = []
    for top in ("clients", "deploy", "libs", "services"):
        for path in (ROOT / top).glob("*/src/**/*"):
            if path.suffix not in (".py", ".html", ".java") or "_pb2" in path.name:
                continue
            text = path.read_text()
            if not re.search(rf"aquifer(-standalone)? |{_STANDALONE_BUILDER}", text):
                continue
            if path.suffix == ".py":
                strings = _strings(ast.parse(text))
            else:
                strings = [(html.unescape(re.sub(r"{{.*?}}", _AWKWARD_NAME, text)), False)]
            found += [(path.relative_to(ROOT), *each) for each in strings]
    return found


@cache
def _root():
    return typer.main.get_command(cli.app)


def _refusal(line, *, may_omit=False):
    """Why a line is refused, if it is. Nothing is run. `may_omit`: it may only name a command."""
    program, *words = shlex.split(_NUMBER_TO_FILL_IN.sub("1", line))
    if program == "aquifer-standalone":
        try:
            _parser().parse_args(words)
        except SystemExit as error:
            return "refused; see standard error" if error.code else None
        return None
    command = _root()
    while words and words[0] in getattr(command, "commands", ()):
        command = command.commands[words.pop(0)]
    if words == ["--help"] or (may_omit and not words):
        return None
    if hasattr(command, "commands"):
        return "no such command"
    try:
        command.make_context(program, words).close()
    except typer.TyperException as error:
        return error.format_message()
    return None


def test_printed_commands_are_accepted():
    shown = [
        (path, line, is_docstring)
        for path, text, is_docstring in _texts()
        for line in _COMMAND.findall(text)
    ]
    assert {path.suffix for path, _, _ in shown} == {".py", ".html", ".java"}
    assert {line.split()[0] for _, line, _ in shown} == {"aquifer", "aquifer-standalone"}
    refused = [
        f"{path}: {line}: {reason}"
        for path, line, is_docstring in shown
        if (reason := _refusal(line, may_omit=is_docstring))
    ]
    assert not refused, "\n".join(refused)


def test_backticks_show_where_a_command_ends():
    assert [str(path) for path, text, _ in _texts() if _UNMARKED.search(text)] == []


@pytest.mark.parametrize(
    "line",
    [
        "aquifer topic list",
        "aquifer topics",
        "aquifer topics list --size",
        "aquifer why",
        "aquifer why -a",
        "aquifer brokers drain one",
        "aquifer-standalone start-broker",
    ],
)
def test_a_wrong_command_is_noticed(line):
    assert _refusal(line)


@pytest.mark.parametrize("name", ["orders", "-a", "--json", "it's $HOME"])
def test_any_name_arrives_as_it_is(name):
    words = shlex.split(shell_arguments(name, 3, options="--offset 7"))
    given = _root().commands["why"].make_context("why", words).params
    assert (given["topic"], given["partition"], given["offset"]) == (name, 3, 7)


def _in_a_cell(text, others=1):
    columns = [Column(key="id", header="ID")] * others
    return table(
        "T",
        [*columns, Column(key="text", header="TEXT", wraps=True)],
        [{"id": "x" * 30, "text": text}],
    )


@pytest.mark.parametrize(
    "view",
    [str, stacked, lambda text: sentences([text]), _in_a_cell, lambda text: _in_a_cell(text, 3)],
)
@pytest.mark.parametrize("name", ["short", "long" * 60])
def test_a_command_stays_on_one_line(capsys, view, name):
    command = f"`aquifer topics alter {name} --set retention.ms=1d`"
    emit(Report(document={}, body=view(f"{'word ' * 20}run {command}.")), as_json=False)
    assert command in capsys.readouterr().out
