"""An option that is given twice is joined or refused."""

import pytest
import typer.main
from aquifer_admin import cli
from aquifer_broker.__main__ import main as broker_main
from aquifer_standalone.cli import _parser as standalone_parser


def _commands(group):
    for each in group.commands.values():
        yield from _commands(each) if hasattr(each, "commands") else [each]


def test_no_command_keeps_only_the_last_value():
    tried = 0
    for command in _commands(typer.main.get_command(cli.app)):
        for option in command.params:
            if option.param_type_name != "option" or option.multiple:
                continue
            flag = option.opts[0]
            words = (
                [flag, *option.secondary_opts]
                if option.is_flag
                else [
                    flag,
                    "1",
                    f"{option.opts[-1]}=2"
                    if option.opts[-1].startswith("--")
                    else f"{option.opts[-1]}2",
                ]
            )
            if len(words) > 1:
                with pytest.raises(typer.BadParameter, match=f"{flag}.* given twice"):
                    command.make_context("aquifer", words)
                tried += 1
    assert tried > 500


def test_lists_are_joined_and_the_same_value_may_be_repeated():
    create = typer.main.get_command(cli.app).commands["link"].commands["create"]
    words = ["old", "--topics=a", "--topics", "b", "--json", "--json", "--rate=0", "--rate=0"]

    assert list(create.make_context("aquifer", words).params["topics"]) == ["a", "b"]


@pytest.mark.parametrize(
    ("main", "words"),
    [
        (broker_main, ["file", "--topics=a", "--topics=b"]),
        (lambda words: standalone_parser().parse_args(words), ["up", "--data=a", "--data=b"]),
    ],
)
def test_the_other_programs_refuse_it_too(main, words, capsys):
    with pytest.raises(SystemExit, match="2"):
        main(words)
    assert "given twice" in capsys.readouterr().err
