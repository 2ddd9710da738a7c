"""The simulation leaves nothing out by accident."""

import re

import typer.main
from aquifer_admin import cli
from aquifer_broker.protocol.versions import SUPPORTED
from aquifer_core.config.topic import TOPIC_DEFINITIONS
from simulation import scope
from simulation.operations.keeping import OF_CLUSTERS, OF_TOPICS


def _subcommands(group, words=()):
    for name, each in group.commands.items():
        is_group = hasattr(each, "commands")
        yield from _subcommands(each, (name,)) if is_group else [" ".join((*words, name))]


def test_every_subcommand_and_kafka_api_is_simulated_or_has_a_reason():
    offered = [*_subcommands(typer.main.get_command(cli.app)), *(api.name for api in SUPPORTED)]
    listed = scope.names_in(scope.SIMULATED, scope.READ_ONLY, *scope.LEFT_OUT.values())
    assert sorted(listed) == sorted(offered), "add an operation, or a reason to simulation/scope.py"


def test_every_topic_config_that_decides_what_is_kept_is_changed():
    pattern = r"retention|cleanup|compaction\.lag|trash|expiration|^remote\.(storage|log)\."
    deciding = {key for key in TOPIC_DEFINITIONS if re.search(pattern, key)}
    assert deciding == {key for each in OF_TOPICS.values() for key in each.configs}
    of_clusters = {key for each in OF_CLUSTERS.values() for key in each.configs}
    assert {key for key in deciding if TOPIC_DEFINITIONS[key].synonyms} <= of_clusters
