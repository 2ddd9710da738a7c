"""The client configuration that a secure stack prints."""

from aquifer_core.text.escaping import shell_word
from aquifer_rpc.auth.identities import Role

from aquifer_standalone.security.credentials import Credentials


def client_instructions(credentials: Credentials, bootstrap: str) -> str:
    """Shell commands to paste. They name the files with the secrets, because output often ends up in logs."""
    lines = [
        "# The aquifer command, as operator (viewer.token is read-only, and signs in to the console)"
    ]
    variables = credentials.cli_environment(Role.OPERATOR)
    lines += [f"export {name}={shell_word(value)}" for name, value in variables.items()]
    if bootstrap:
        java = shell_word(str(credentials.java_client_file))
        lines += [
            "# Kafka clients, as super user admin (SASL_SSL, SCRAM-SHA-512)",
            f"kafka-topics.sh --bootstrap-server {bootstrap} --command-config {java} --list",
            f"kcat -F {shell_word(str(credentials.librdkafka_file))} -L",
        ]
    lines.append(
        f"# Apache Kafka with the plugin: append {shell_word(str(credentials.plugin_file))} to server.properties"
    )
    return "\n".join(lines)
