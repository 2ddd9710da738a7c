"""Builds the files that each part needs in the folder of its host.

A *part* is a program that a host runs: a service, a broker node, Apache Kafka with the plugin, a
broker of a read replica, the `aquifer` command or the console.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import Final

from aquifer_core.formats.log_dir.properties import format_properties
from aquifer_core.text.escaping import shell_word
from aquifer_rpc.auth.identities import Role

from aquifer_admin.credentials import settings
from aquifer_admin.credentials.authority import (
    CA,
    FILES,
    IDENTITIES,
    TOKENS,
    USERS,
    Authority,
    common_name,
)
from aquifer_admin.credentials.hosts import INTER_BROKER_PORT, LOG_SERVICE_PORT, Host, Hosts, Part
from aquifer_admin.credentials.settings import TlsPaths, prefixed

SERVERS: Final = frozenset(Part) - {Part.KAFKA, Part.REPLICA, Part.ADMIN}
"""The parts whose certificate names their host."""

# The empty line ends the last line of a file to which this one is appended.
_HEADER: Final = "\n# The next run of `aquifer secure FOLDER` replaces this file.\n"
_APPENDED: Final = (Part.BROKER, Part.KAFKA, Part.REPLICA)
_CALLED: Final = {
    Part.METADATA: (),
    Part.STORAGE: (Part.METADATA,),
    Part.MANAGER: (Part.METADATA, Part.STORAGE),
    Part.COORDINATOR: (Part.METADATA, Part.STORAGE),
}
_LOGIN: Final = "admin-client.properties"
_NO_LOGIN: Final = "plaintext-client.properties"
_SOURCE_CA: Final = "source-ca.pem"
"""A read replica's host also has the CA of the replica's own cluster."""


def settings_file(part: Part) -> str:
    """The name of the one file that a part's operator sources, or appends to `server.properties`."""
    return f"{part}.properties" if part in _APPENDED else f"{part}.env"


def pem_file(part: Part) -> str:
    """The name of the file with a part's key and certificate."""
    return f"{part}.pem"


HOST_FILES: Final = frozenset(
    {*FILES, _LOGIN, _NO_LOGIN, _SOURCE_CA, *map(settings_file, Part), *map(pem_file, Part)}
)
"""The names that this command owns in a host's folder."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HostFiles:
    """Builds the settings and shared files of the parts on each host.

    Attributes:
        path: the directory in which each host keeps its files.
    """

    authority: Authority
    hosts: Hosts
    path: PurePosixPath

    def of(self, part: Part, host: Host) -> dict[str, str]:
        """Returns the text of each file that a part needs on a host, by file name.

        The part's own key and certificate are not included.
        """
        available = self.authority.shared | {
            _SOURCE_CA: self.authority.shared[CA],
            _LOGIN: _properties(settings.admin_login(self.path / CA, self.authority.password)),
            _NO_LOGIN: _properties({"security.protocol": "PLAINTEXT"}),
        }
        values = self._settings(part, host)
        # A host gets only the files that its settings name.
        named = {name for name in available if str(self.path / name) in values.values()}
        if part is Part.ADMIN:
            named.add(TOKENS[Role.VIEWER])  # for a console, which should not run as an operator
        text = _properties(values) if part in _APPENDED else _exports(values)
        return {name: available[name] for name in sorted(named)} | {settings_file(part): text}

    def _settings(self, part: Part, host: Host) -> dict[str, str]:
        """Returns a part's properties or environment variables, without those whose value is empty."""
        ca = _SOURCE_CA if part is Part.REPLICA else CA
        tls = TlsPaths(ca=self.path / ca, pem=self.path / pem_file(part))
        match part:
            case Part.BROKER:
                values = self._broker(host, tls)
            case Part.KAFKA:
                values = self._plugin(tls)
            case Part.REPLICA:
                values = self._replica(tls)
            case Part.ADMIN:
                values = self._command(tls, Role.OPERATOR)
            case Part.CONSOLE:
                values = self._command(tls, Role.VIEWER) | _console(host, tls)
            case _:
                values = self._service(part, host, tls)
        # The endpoints of a part that the cluster lacks are empty.
        return {key: value for key, value in values.items() if value}

    def _service(self, part: Part, host: Host, tls: TlsPaths) -> dict[str, str]:
        """Returns a service's environment variables: its addresses, the services it calls, and TLS."""
        variables = {"GRPC__LISTEN": host.listen_address()}
        if part is Part.COORDINATOR:
            variables["ADVERTISED"] = host.address()
        for called in _CALLED[part]:
            variables[f"{called.name}__ENDPOINTS"] = self.hosts.endpoints(called)
        variables |= settings.service_variables(part, tls, self.path / IDENTITIES)
        return prefixed(f"AQUIFER_{part.name}_", variables)

    def _broker(self, host: Host, tls: TlsPaths) -> dict[str, str]:
        """Returns a broker node's properties: its listeners, the services' endpoints, and security."""
        listeners, endpoints = settings.broker_listeners, self.hosts.endpoints
        return {
            "listeners": listeners(host.listen_address(), host.listen_address(INTER_BROKER_PORT)),
            "advertised.listeners": listeners(host.address(), host.address(INTER_BROKER_PORT)),
            "aquifer.broker.log.service.listener": host.listen_address(LOG_SERVICE_PORT),
            "aquifer.broker.log.service.advertised": host.address(LOG_SERVICE_PORT),
            "aquifer.metadata.endpoints": endpoints(Part.METADATA),
            "aquifer.manager.endpoints": endpoints(Part.MANAGER),
            "remote.log.storage.endpoints": endpoints(Part.STORAGE),
        } | settings.broker_properties(
            tls,
            identities=self.path / IDENTITIES,
            users=self.path / USERS,
            super_users=[common_name(Part.BROKER)],
        )

    def _plugin(self, tls: TlsPaths) -> dict[str, str]:
        return {
            "rsm.config.aquifer.storage.endpoints": self.hosts.endpoints(Part.STORAGE),
            "rlmm.config.aquifer.metadata.endpoints": self.hosts.endpoints(Part.METADATA),
        } | settings.plugin_properties(tls.properties())

    def _replica(self, tls: TlsPaths) -> dict[str, str]:
        """Returns the properties with which a read replica's broker calls this cluster's services."""
        properties = {"aquifer.manager.endpoints": self.hosts.endpoints(Part.MANAGER)}
        for called in (Part.METADATA, Part.STORAGE):
            client = {"endpoints": self.hosts.endpoints(called)} | tls.properties()
            properties |= prefixed(f"remote.log.{called}.", client)
        return properties

    def _command(self, tls: TlsPaths, role: Role) -> dict[str, str]:
        """Returns the environment variables with which the `aquifer` command runs in `role`.

        Only an operator gets the super user's login for the broker nodes.
        """
        called = (Part.METADATA, Part.STORAGE, Part.MANAGER)
        variables = {part.name: self.hosts.endpoints(part) for part in called}
        if self.hosts.by_part[Part.BROKER]:
            variables["COMMAND_CONFIG"] = str(self.path / _LOGIN) if role is Role.OPERATOR else ""
        elif self.hosts.by_part[Part.KAFKA]:
            # This file selects plaintext. Without it, the command would connect to Apache Kafka
            # with TLS, and expect a certificate from the services' CA.
            variables["COMMAND_CONFIG"] = str(self.path / _NO_LOGIN)
            variables["BOOTSTRAP"] = self.hosts.endpoints(Part.KAFKA)
        token = self.path / TOKENS[role]
        return prefixed("AQUIFER_ADMIN_", variables) | settings.command_variables(tls, token)


def _console(host: Host, tls: TlsPaths) -> dict[str, str]:
    return {
        "AQUIFER_ADMIN_LISTEN": host.listen_address(),
        "AQUIFER_ADMIN_ALLOW_HOST": "" if host.ip else host.name,
        "AQUIFER_ADMIN_HTTPS_CERTIFICATE": str(tls.pem),
        "AQUIFER_ADMIN_HTTPS_KEY": str(tls.pem),
    }


def _properties(values: Mapping[str, str]) -> str:
    # Aquifer's readers refuse an unescaped semicolon after a space as a comment.
    return _HEADER + format_properties(values).decode().replace(" ;", r" \;")


def _exports(values: Mapping[str, str]) -> str:
    lines = (f"export {name}={shell_word(value)}\n" for name, value in values.items())
    return _HEADER + "".join(lines)
