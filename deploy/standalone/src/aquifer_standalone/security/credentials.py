"""The generated files of a secure stack, and the settings that use them.

Processes are identified by their certificates. Other gRPC callers share a certificate without a role
and send a token.
"""

import json
import secrets
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from aquifer_broker.security.users import read_users
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.formats.log_dir.properties import format_properties
from aquifer_core.text._jaas import format_login_module
from aquifer_rpc.auth.identities import Identities, Role, token_digest
from aquifer_rpc.auth.tokens import read_lines
from aquifer_rpc.settings import GrpcClientSettings, TlsClientSettings

from aquifer_standalone.kept_text import kept_text, replace_private, write_private
from aquifer_standalone.security import certificates

_FOLDER: Final = "security"
_SERVERS: Final = ("storage", "metadata", "manager", "coordinator", "broker", "replica")
_PROCESS_ROLES: Final = {
    "broker": Role.BROKER,
    "coordinator": Role.COORDINATOR,
    "manager": Role.MANAGER,
    "replica": Role.REPLICA,
    "storage": Role.MANAGER,
}
_ADMIN: Final = "admin"
_SASL: Final = {"security.protocol": "SASL_SSL", "sasl.mechanism": "SCRAM-SHA-512"}


def is_secure(data_dir: Path) -> bool:
    """Whether the folder has been started with `--secure`."""
    return (data_dir / _FOLDER).is_dir()


class Credentials:
    """The credentials in a data folder. Missing files are created and existing ones kept, so that edits survive a restart."""

    def __init__(self, data_dir: Path) -> None:
        self.folder = data_dir.resolve() / _FOLDER
        self.folder.mkdir(mode=0o700, exist_ok=True)
        self._ca = kept_text(self.folder / "ca.key", certificates.create_ca)
        self.ca_file = self._file("ca.pem", lambda: certificates.without_key(self._ca))
        self.identities_file = self._file("identities", self._identities)
        self.users_file = self._file("users.properties", lambda: f"{_ADMIN}={_secret()}")
        self.java_client_file = self.folder / "client.properties"
        self.librdkafka_file = self.folder / "librdkafka.properties"
        self.command_file = self.folder / "command.properties"
        self.plugin_file = self.folder / "plugin.properties"

    def admit_coordinator(self) -> None:
        """Adds the coordinator to an identities file from before that role."""
        self._admit(Role.COORDINATOR)

    def admit_replica(self) -> None:
        """Adds read replicas to an identities file from before that role."""
        self._admit(Role.REPLICA)

    @property
    def replica_identities_file(self) -> Path:
        """The identities file of a read replica's own metadata service, in which the replica's brokers have the broker role."""
        people = [*self._lines_of(Role.OPERATOR), *self._lines_of(Role.VIEWER)]
        lines = [f"replica {Role.BROKER} cert:replica", *people]
        return self._file("replica.identities", lambda: "\n".join(lines))

    def _admit(self, role: Role) -> None:
        """A role is added once, with its certificate, so lines that are removed later stay removed."""
        if (self.folder / f"{role}.pem").exists():
            return
        if Identities.read(self.identities_file).by_certificate([role]) is None:
            lines = [kept_text(self.identities_file, str), *self._lines_of(role)]
            replace_private(self.identities_file, "\n".join(lines) + "\n")
        self.pem_file(role.value)

    def pem_file(self, name: str) -> Path:
        """The key and certificate with this common name."""
        return self._file(
            f"{name}.pem", lambda: certificates.issue(self._ca, name, server=name in _SERVERS)
        )

    def token_file(self, role: str) -> Path:
        """The bearer token of a role."""
        return self._file(f"{role}.token", _secret)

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
        return self._tls("client") | {"token.file": str(self.token_file(role))}

    def cli_environment(self, role: str) -> dict[str, str]:
        """Variables of the `aquifer` command. Only an operator gets the Kafka login."""
        login = {"AQUIFER_ADMIN_COMMAND_CONFIG": str(self.command_file)}
        return (login if role == Role.OPERATOR else {}) | {
            "AQUIFER_ADMIN_TLS_CA": str(self.ca_file),
            "AQUIFER_ADMIN_TLS_CERTIFICATE": str(self.pem_file("client")),
            "AQUIFER_ADMIN_TLS_KEY": str(self.pem_file("client")),
            "AQUIFER_ADMIN_TOKEN_FILE": str(self.token_file(role)),
        }

    def plugin_properties(self) -> dict[str, str]:
        """Properties of an Apache Kafka broker with the plugin."""
        own = self.client_properties(Role.BROKER)
        return _prefixed("rsm.config.aquifer.", own) | _prefixed("rlmm.config.aquifer.", own)

    def librdkafka(self) -> dict[str, str]:
        """Security properties of a librdkafka client, as the super user."""
        return _SASL | {
            "sasl.username": _ADMIN,
            "sasl.password": self.password(_ADMIN),
            "ssl.ca.location": str(self.ca_file),
        }

    def write_client_files(self, bootstrap: str) -> None:
        """Writes the configuration files of Kafka clients and of the plugin."""
        servers = {"bootstrap.servers": bootstrap}
        module = "org.apache.kafka.common.security.scram.ScramLoginModule"
        login = {"username": _ADMIN, "password": self.password(_ADMIN)}
        java = _SASL | {
            "sasl.jaas.config": format_login_module(module, login),
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": str(self.ca_file),
        }
        write_private(self.java_client_file, format_properties(servers | java).decode())
        write_private(self.plugin_file, format_properties(self.plugin_properties()).decode())
        # Without addresses: the command asks the metadata service which brokers are running.
        write_private(self.command_file, format_properties(self.librdkafka()).decode())
        # Distributions' kcat may have a librdkafka before 2.6.1, whose SCRAM nonce is invalid.
        plain = servers | self.librdkafka() | {"sasl.mechanism": "PLAIN"}
        # librdkafka's tools do not read Java's escapes.
        lines = (f"{key}={value}\n" for key, value in plain.items())
        write_private(self.librdkafka_file, "".join(lines))

    def service_environment(self, name: str) -> dict[str, str]:
        """Variables of storage, metadata, manager or coordinator."""
        ca, pem = str(self.ca_file), str(self.pem_file(name))
        pair = {"CERTIFICATE_FILE": pem, "KEY_FILE": pem}
        own = _prefixed("GRPC__TLS__", pair | {"CLIENT_CA_FILE": ca})
        own["GRPC__AUTH__IDENTITIES_FILE"] = str(self.identities_file)
        if name == "storage":
            own |= _prefixed("METADATA__CLIENT__TLS__", pair | {"CA_FILE": ca})
        elif name == "coordinator":
            for service in ("METADATA", "STORAGE"):
                own |= _prefixed(f"{service}__CLIENT__TLS__", pair | {"CA_FILE": ca})
        elif name == "manager":
            own |= _prefixed("BROKER_CLIENT__TLS__", pair | {"CA_FILE": ca})
            own["STORAGE__PROPERTIES"] = own["METADATA__PROPERTIES"] = json.dumps(self._tls(name))
            own["DELETION_FAILURE_CLIENT_PROPERTIES"] = json.dumps(self.librdkafka())
        return _prefixed(f"AQUIFER_{name.upper()}_", own)

    def seaweedfs_environment(self) -> dict[str, str]:
        """Keys without which the filer's and volume server's HTTP ports serve objects to any caller."""
        kinds = ("SIGNING", "SIGNING_READ", "FILER_SIGNING", "FILER_SIGNING_READ")
        return {f"WEED_JWT_{kind}_KEY": _secret() for kind in kinds}

    def broker_properties(
        self, client_address: str, internal_address: str, *, name: str = "broker"
    ) -> dict[str, str]:
        """Properties of a broker with the certificate `name`: SASL for clients, mutual TLS for other brokers."""
        listeners = f"CLIENT://{client_address},INTERNAL://{internal_address}"
        return _prefixed("aquifer.", self._tls(name)) | {
            "aquifer.auth.identities.file": str(self.identities_file),
            "listeners": listeners,
            "advertised.listeners": listeners,
            "listener.security.protocol.map": "CLIENT:SASL_SSL,INTERNAL:SSL",
            "inter.broker.listener.name": "INTERNAL",
            "listener.name.internal.ssl.client.auth": "required",
            "ssl.keystore.location": str(self.pem_file(name)),
            "ssl.truststore.location": str(self.ca_file),
            "ssl.principal.mapping.rules": "RULE:^CN=([^,]+)$/$1/,DEFAULT",
            "sasl.enabled.mechanisms": "SCRAM-SHA-512,SCRAM-SHA-256,PLAIN",
            "aquifer.sasl.users.file": str(self.users_file),
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": f"User:{name};User:manager;User:{_ADMIN}",
        }

    def _tls(self, name: str) -> dict[str, str]:
        pem = str(self.pem_file(name))
        return {"tls.ca.file": str(self.ca_file), "tls.certificate.file": pem, "tls.key.file": pem}

    def _identities(self) -> str:
        lines = [
            "# NAME ROLE CREDENTIAL; changes apply without a restart. See docs/secure/security.md."
        ]
        return "\n".join(lines + [line for role in Role for line in self._lines_of(role)])

    def _lines_of(self, role: Role) -> list[str]:
        digest = token_digest("".join(read_lines(self.token_file(role)).values()))
        processes = [name for name, own in _PROCESS_ROLES.items() if own is role]
        return [
            *(f"{name} {role} cert:{name}" for name in processes),
            f"{role}-token {role} sha256:{digest}",
        ]

    def _file(self, name: str, make: Callable[[], str]) -> Path:
        file = self.folder / name
        if not file.exists():
            kept_text(file, lambda: make().rstrip() + "\n")
        return file


def _secret() -> str:
    return secrets.token_hex(32)


def _prefixed(prefix: str, values: Mapping[str, str]) -> dict[str, str]:
    return {prefix + key: value for key, value in values.items()}
