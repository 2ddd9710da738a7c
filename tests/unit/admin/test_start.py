"""The command loads only what it needs, and can be interrupted while it does."""

import os
import subprocess
import sys

import pytest
import typer
from aquifer_admin import catalog, cli
from fixtures.closed_port import CLOSED_ADDRESS

HEAVY = {"grpc", "pydantic", "opentelemetry", "confluent_kafka", "aiohttp", "kio", "hypothesis"}
MAIN = "\nfrom aquifer_admin.__main__ import main; main()"
LIST_MODULES = """
import atexit, sys
atexit.register(lambda: print(*(name for name, module in sys.modules.items() if module), file=sys.stderr))
"""
INTERRUPT_AT = """
import signal, sys
signal.signal(signal.SIGINT, signal.default_int_handler)
sys.addaudithook(lambda event, given: event == "import" and given[0] == {!r} and signal.raise_signal(signal.SIGINT))
"""


def run(prelude, line, **options):
    command = [sys.executable, "-c", prelude + MAIN, *line.split()]
    return subprocess.run(command, capture_output=True, text=True, check=False, **options)


@pytest.mark.parametrize(
    ("line", "unwanted"),
    [
        ("--help", HEAVY),
        ("--version", HEAVY),
        ("status --help", {"confluent_kafka", "aiohttp", "kio"}),
        ("groups list --bootstrap-server {closed} --timeout 1", {"hypothesis"}),
    ],
)
def test_a_command_line_loads_nothing_that_it_does_not_need(tmp_path, line, unwanted):
    ended = run(LIST_MODULES, line.format(closed=CLOSED_ADDRESS), cwd=tmp_path)

    loaded = set(ended.stderr.split())
    assert ended.returncode == int(line.startswith("groups"))
    assert "typer" in loaded
    assert not loaded & unwanted
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("module", ["typer", "grpc"])
def test_an_interrupt_while_loading_is_one_line(module):
    ended = run(INTERRUPT_AT.format(module), "status --help")

    assert (ended.returncode, ended.stderr) == (130, "aquifer: interrupted\n")


def test_the_catalog_has_the_summary_of_every_command():
    commands = typer.main.get_command(cli.app).commands
    summaries = {
        name: " ".join(each.help.split("\n\n")[0].split()) for name, each in commands.items()
    }

    assert summaries == catalog.COMMANDS


def test_a_mistyped_command_gets_a_suggestion(capsys):
    assert cli.main(["topcs"]) == 2
    assert "'topics'" in capsys.readouterr().err


def test_a_shell_completes_subcommands():
    words = {
        "_AQUIFER_COMPLETE": "complete_bash",
        "COMP_WORDS": "aquifer topics cr",
        "COMP_CWORD": "2",
    }

    assert run("", "", env=os.environ | words).stdout.split() == ["create"]
