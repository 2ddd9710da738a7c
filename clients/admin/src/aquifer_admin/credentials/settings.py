"""The settings with which each kind of process uses its credentials.

Processes are identified by their certificates. People and consoles have a certificate without a role, and send a token.
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import PurePath
from typing import Final

from aquifer_core.text.jaas import format_login_module
from aquifer_rpc.auth.identities import Role, token_digest

ADMIN: Final = "admin"
"""The first super user of the Kafka listeners."""
SASL: Final = {"security.protocol": "SASL_SSL", "sasl.mechanism": "SCRAM-SHA-512"}
IDENTITIES_HEADER: Final = (
    "# NAME ROLE CREDENTIAL; changes apply without a restart. See docs/secure/security.md."
)
PROCESS_ROLES: Final = {
    "broker": Role.BROKER,
    "coordinator": Role.COORDINATOR,
    "manager": Role.MANAGER,
    "replica": Role.REPLICA,
    "storage": Role.MANAGER,
}

_CLIENT_GROUPS: Final = {
    "storage": ("METADATA__CLIENT",),
    "manager": ("BROKER_CLIENT",),
    "coordinator": ("METADATA__CLIENT", "STORAGE__CLIENT"),
}
_SCRAM_MODULE: Final = "org.apache.kafka.common.security.scram.ScramLoginModule"


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsPaths:
    """Where a process finds the CA, and its own key and certificate, which share a file."""

    ca: PurePath
    pem: PurePath

    def properties(self) -> dict[str, str]:
        """The properties of a gRPC client, without their prefix."""
        pem = str(self.pem)
        return {"tls.ca.file": str(self.ca), "tls.certificate.file": pem, "tls.key.file": pem}


def token_identity(role: Role, token: str) -> str:
    """The line of an identities file for a role's token. It holds no secret."""
    return f"{role}-token {role} sha256:{token_digest(token)}"


def service_variables(name: str, tls: TlsPaths, identities: PurePath) -> dict[str, str]:
    """Returns the TLS and authorization variables of a service, without the service's prefix.

    `name` is `storage`, `metadata`, `manager` or `coordinator`. The service uses the same
    certificate as a server and as a client of other services.
    """
    key_pair = {"CERTIFICATE_FILE": str(tls.pem), "KEY_FILE": str(tls.pem)}
    variables = prefixed("GRPC__TLS__", key_pair | {"CLIENT_CA_FILE": str(tls.ca)})
    variables["GRPC__AUTH__IDENTITIES_FILE"] = str(identities)
    # Each of the service's clients of other processes has its own group of variables.
    for group in _CLIENT_GROUPS.get(name, ()):
        variables |= prefixed(f"{group}__TLS__", key_pair | {"CA_FILE": str(tls.ca)})
    if name == "manager":
        # A manager calls storage and metadata through plugins, which take their settings as JSON.
        properties = json.dumps(tls.properties())
        variables["STORAGE__PROPERTIES"] = variables["METADATA__PROPERTIES"] = properties
    return variables


def command_variables(tls: TlsPaths, token: PurePath) -> dict[str, str]:
    """Variables of the `aquifer` command."""
    return {
        "AQUIFER_ADMIN_TLS_CA": str(tls.ca),
        "AQUIFER_ADMIN_TLS_CERTIFICATE": str(tls.pem),
        "AQUIFER_ADMIN_TLS_KEY": str(tls.pem),
        "AQUIFER_ADMIN_TOKEN_FILE": str(token),
    }


def plugin_properties(client: Mapping[str, str]) -> dict[str, str]:
    """Returns a gRPC client's properties under the prefixes of both the Kafka plugin's RSM and RLMM."""
    return prefixed("rsm.config.aquifer.", client) | prefixed("rlmm.config.aquifer.", client)


def broker_listeners(client_address: str, internal_address: str) -> str:
    """Returns a value for `listeners` or `advertised.listeners` with the names that `broker_properties` uses."""
    return f"CLIENT://{client_address},INTERNAL://{internal_address}"


def broker_properties(
    tls: TlsPaths, *, identities: PurePath, users: PurePath, super_users: Iterable[str]
) -> dict[str, str]:
    """Returns the security properties of a broker node: SASL for clients, and mutual TLS between brokers.

    The caller adds the addresses. `users` is the file of SASL users, and `identities` lists who may
    call the broker's gRPC API.
    """
    return prefixed("aquifer.", tls.properties()) | {
        "aquifer.auth.identities.file": str(identities),
        "listener.security.protocol.map": "CLIENT:SASL_SSL,INTERNAL:SSL",
        "inter.broker.listener.name": "INTERNAL",
        "listener.name.internal.ssl.client.auth": "required",
        "ssl.keystore.location": str(tls.pem),
        "ssl.truststore.location": str(tls.ca),
        "ssl.principal.mapping.rules": "RULE:^CN=([^,]+)$/$1/,DEFAULT",
        "sasl.enabled.mechanisms": "SCRAM-SHA-512,SCRAM-SHA-256,PLAIN",
        "aquifer.sasl.users.file": str(users),
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": ";".join(f"User:{name}" for name in (*super_users, ADMIN)),
    }


def admin_login(ca: PurePath, password: str) -> dict[str, str]:
    """Returns the client properties with which Kafka's tools and `aquifer` log in as the super user."""
    login = {"username": ADMIN, "password": password}
    return SASL | {
        "sasl.jaas.config": format_login_module(_SCRAM_MODULE, login),
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": str(ca),
    }


def prefixed(prefix: str, values: Mapping[str, str]) -> dict[str, str]:
    """The same values, with a prefix before each key."""
    return {prefix + key: value for key, value in values.items()}
