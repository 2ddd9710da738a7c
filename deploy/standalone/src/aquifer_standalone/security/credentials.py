"""The generated keys, certificates, tokens and passwords of a secure standalone cluster.

Its processes share one folder of credentials, with one certificate for each kind of process. The
*identities file* gives each certificate or token its role in the gRPC services.
"""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Final

from aquifer_admin.credentials import certificates, settings
from aquifer_admin.credentials.hosts import LOOPBACK_HOSTS
from aquifer_admin.credentials.kept_text import (
    kept_text,
    new_secret,
    replace_private,
    write_private,
)
from aquifer_admin.credentials.settings import ADMIN, TlsPaths
from aquifer_broker.security.users import read_users
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.formats.log_dir.properties import format_properties
from aquifer_rpc.auth.identities import Identities, Role
from aquifer_rpc.auth.tokens import read_lines
from aquifer_rpc.process.paths import exists, is_dir
from aquifer_rpc.settings import GrpcClientSettings, TlsClientSettings

_FOLDER: Final = "security"
_SERVERS: Final = ("storage", "metadata", "manager", "coordinator", "broker", "replica")


def is_secure(data_dir: Path) -> bool:
    """Whether the folder has been started with `--secure`."""
    return is_dir(data_dir / _FOLDER)


class Credentials:
    """The credentials in a data folder.

    Missing files are created and existing ones kept, so that edits survive a restart.
    """

    def __init__(self, data_dir: Path) -> None:
        self.folder = data_dir.resolve() / _FOLDER
        self.folder.mkdir(mode=0o700, exist_ok=True)
        # `kept_text` and `_file` call their second argument only if the file does not exist yet.
        # `_ca` is the PEM text of the certificate authority, including its private key.
        self._ca = kept_text(self.folder / "ca.key", certificates.create_ca)
        self.ca_file = self._file("ca.pem", lambda: certificates.without_key(self._ca))
        self.identities_file = self._file("identities", self._identities)
        self.users_file = self._file("users.properties", lambda: f"{ADMIN}={new_secret()}")
        # These four files are written later, by `write_client_files`.
        self.java_client_file = self.folder / "client.properties"
        self.librdkafka_file = self.folder / "librdkafka.properties"
        self.command_file = self.folder / "command.properties"
        self.plugin_file = self.folder / "plugin.properties"

    def admit_coordinator(self) -> None:
        """Adds the coordinator to an identities file that was written before that role existed."""
        self._admit(Role.COORDINATOR)

    def admit_replica(self) -> None:
        """Adds read replicas to an identities file that was written before that role existed."""
        self._admit(Role.REPLICA)

    @property
    def replica_identities_file(self) -> Path:
        """The identities file of a read replica's own metadata service.

        In that service, the replica's brokers have the broker role.
        """
        people = [*self._lines_of(Role.OPERATOR), *self._lines_of(Role.VIEWER)]
        lines = [f"replica {Role.BROKER} cert:replica", *people]
        return self._file("replica.identities", lambda: "\n".join(lines))

    def _admit(self, role: Role) -> None:
        """Adds a role to the identities file if it is missing, and creates the role's certificate.

        An existing certificate shows that this was done before. The role is then not added again,
        because the user may have removed its lines on purpose.
        """
        if exists(self.folder / f"{role}.pem"):
            return
        if Identities.read(self.identities_file).by_certificate([role]) is None:
            present_text = kept_text(self.identities_file, str)
            lines = [present_text, *self._lines_of(role)]
            replace_private(self.identities_file, "\n".join(lines) + "\n")
        self.pem_file(role.value)  # Creates the certificate.

    def pem_file(self, name: str) -> Path:
        """The key and certificate with this common name."""
        hosts = LOOPBACK_HOSTS if name in _SERVERS else ()
        return self._file(f"{name}.pem", lambda: certificates.issue(self._ca, name, hosts))

    def token_file(self, role: str) -> Path:
        """The bearer token of a role."""
        return self._file(f"{role}.token", new_secret)

    def password(self, user: str) -> str:
        """The SASL password of a user in the users file."""
        users = read_users(self.users_file)
        if user not in users:
            raise InvalidConfigurationError(
                f"{self.users_file} has no user {user}; add {user}=PASSWORD"
            )
        return users[user]

    def grpc_client(self, role: str | None) -> GrpcClientSettings:
        """Settings of a channel; without a role it can only check health."""
        pem = self.pem_file("client")
        return GrpcClientSettings(
            tls=TlsClientSettings(ca_file=self.ca_file, certificate_file=pem, key_file=pem),
            token_file=self.token_file(role) if role else None,
        )

    def client_properties(self, role: str) -> dict[str, str]:
        """Properties of the Python client's plugins."""
        return self._tls("client").properties() | {"token.file": str(self.token_file(role))}

    def cli_environment(self, role: str) -> dict[str, str]:
        """Variables of the `aquifer` command. Only an operator gets the Kafka login."""
        login = {"AQUIFER_ADMIN_COMMAND_CONFIG": str(self.command_file)}
        variables = settings.command_variables(self._tls("client"), self.token_file(role))
        return (login if role == Role.OPERATOR else {}) | variables

    def plugin_properties(self) -> dict[str, str]:
        """Properties of an Apache Kafka broker with the plugin."""
        return settings.plugin_properties(self.client_properties(Role.BROKER))

    def librdkafka(self) -> dict[str, str]:
        """Security properties of a librdkafka client, as the super user."""
        return settings.SASL | {
            "sasl.username": ADMIN,
            "sasl.password": self.password(ADMIN),
            "ssl.ca.location": str(self.ca_file),
        }

    def write_client_files(self, bootstrap: str) -> None:
        """Writes the configuration files of Kafka clients and of the plugin."""
        servers = {"bootstrap.servers": bootstrap}
        java = settings.admin_login(self.ca_file, self.password(ADMIN))
        write_private(self.java_client_file, format_properties(servers | java).decode())
        write_private(self.plugin_file, format_properties(self.plugin_properties()).decode())
        # The `aquifer` command needs no addresses: it asks the metadata service for the brokers.
        write_private(self.command_file, format_properties(self.librdkafka()).decode())
        # The file for kcat logs in with PLAIN instead of SCRAM. A Linux distribution's kcat may use
        # a librdkafka older than 2.6.1, which sends an invalid SCRAM nonce.
        plain = servers | self.librdkafka() | {"sasl.mechanism": "PLAIN"}
        # `format_properties` is avoided, because librdkafka's tools do not read Java's escapes.
        lines = (f"{key}={value}\n" for key, value in plain.items())
        write_private(self.librdkafka_file, "".join(lines))

    def service_environment(self, name: str) -> dict[str, str]:
        """Variables of storage, metadata, manager or coordinator."""
        variables = settings.service_variables(name, self._tls(name), self.identities_file)
        if name == "manager":
            variables["DELETION_FAILURE_CLIENT_PROPERTIES"] = json.dumps(self.librdkafka())
        return settings.prefixed(f"AQUIFER_{name.upper()}_", variables)

    def broker_properties(
        self, client_address: str, internal_address: str, *, name: str = "broker"
    ) -> dict[str, str]:
        """Returns a broker's listener and security properties.

        Clients log in with SASL at `client_address`. Other brokers connect with mutual TLS at
        `internal_address`. `name` is the common name of the broker's certificate.
        """
        listeners = settings.broker_listeners(client_address, internal_address)
        security = settings.broker_properties(
            self._tls(name),
            identities=self.identities_file,
            users=self.users_file,
            super_users=(name, "manager"),
        )
        return security | {"listeners": listeners, "advertised.listeners": listeners}

    def _tls(self, name: str) -> TlsPaths:
        return TlsPaths(ca=self.ca_file, pem=self.pem_file(name))

    def _identities(self) -> str:
        lines = (line for role in Role for line in self._lines_of(role))
        return "\n".join([settings.IDENTITIES_HEADER, *lines])

    def _lines_of(self, role: Role) -> list[str]:
        """Returns a role's lines of the identities file: one for each of its processes, and one for its token."""
        token = "".join(read_lines(self.token_file(role)).values())
        processes = [
            name for name, process_role in settings.PROCESS_ROLES.items() if process_role is role
        ]
        return [
            *(f"{name} {role} cert:{name}" for name in processes),
            settings.token_identity(role, token),
        ]

    def _file(self, name: str, make: Callable[[], str]) -> Path:
        file = self.folder / name
        if not exists(file):
            kept_text(file, lambda: make().rstrip() + "\n")
        return file
