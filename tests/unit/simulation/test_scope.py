"""The simulation leaves nothing out by accident."""

import typer.main
from aquifer_admin import cli
from aquifer_broker.protocol.versions import SUPPORTED
from simulation import scope


def _subcommands(group, words=()):
    for name, each in group.commands.items():
        is_group = hasattr(each, "commands")
        yield from _subcommands(each, (name,)) if is_group else [" ".join((*words, name))]


def test_every_subcommand_and_kafka_api_is_simulated_or_has_a_reason():
    offered = [*_subcommands(typer.main.get_command(cli.app)), *(api.name for api in SUPPORTED)]
    listed = scope.names_in(scope.SIMULATED, scope.READ_ONLY, *scope.LEFT_OUT.values())
    assert sorted(listed) == sorted(offered), "add an operation, or a reason to simulation/scope.py"
