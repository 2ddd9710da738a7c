"""The commands that are printed for users to paste."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from aquifer_core.text.escaping import shell_word
from aquifer_rpc.auth.identities import Role

from aquifer_standalone.security.credentials import Credentials


def command_on(data_dir: Path, *words: str) -> str:
    """An `aquifer-standalone` command for this folder."""
    folder = () if data_dir == Path("data") else ("--data", str(data_dir.absolute()))
    return " ".join(map(shell_word, ("aquifer-standalone", *words, *folder)))


def restart_advice(data_dir: Path, *options: str) -> str:
    """How to restart the folder's cluster."""
    return f"run `{command_on(data_dir, 'down')}`, then `{command_on(data_dir, 'up', *options)}`"


def connection_instructions(data_dir: Path, state: Mapping[str, Any]) -> list[str]:
    """Returns the shell lines that a user pastes to connect to a running cluster.

    `state` is the content of the cluster's state file. A cluster with the default ports and without
    credentials needs no lines.
    """
    lines = []
    if state.get("options", {}).get("--port-offset"):
        lines.append("# Points the aquifer command at this cluster")
        services = [name for name in ("metadata", "manager", "storage") if name in state]
        lines += [f"export AQUIFER_ADMIN_{name.upper()}={state[name]}" for name in services]
    if "credentials" in state:
        lines += client_instructions(Credentials(data_dir), state["bootstrap_servers"]).split("\n")
    return lines


def client_instructions(credentials: Credentials, bootstrap: str) -> str:
    """Returns shell commands with which clients log in to a secure cluster.

    They name the files that hold the secrets, and not the secrets themselves, because output often
    ends up in logs.
    """
    lines = [
        "# The aquifer command, as operator (viewer.token is read-only, and signs in to the console)"
    ]
    variables = credentials.cli_environment(Role.OPERATOR)
    lines += [f"export {name}={shell_word(value)}" for name, value in variables.items()]
    if bootstrap:
        java = shell_word(str(credentials.java_client_file))
        lines += [
            "# Kafka clients, as super user admin over SASL_SSL",
            f"kafka-topics.sh --bootstrap-server {bootstrap} --command-config {java} --list",
            f"kcat -F {shell_word(str(credentials.librdkafka_file))} -L",
        ]
    lines.append(
        f"# Apache Kafka with the plugin: append {shell_word(str(credentials.plugin_file))} to server.properties"
    )
    return "\n".join(lines)
