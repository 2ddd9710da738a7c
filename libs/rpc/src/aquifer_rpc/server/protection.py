"""Checks that a gRPC server's security settings take effect, and that they protect every port beyond loopback."""

from aquifer_core.properties import refused

from aquifer_rpc.auth.exposure import is_exposed
from aquifer_rpc.auth.private_network import require_private_network
from aquifer_rpc.settings import GrpcServerSettings


def check_protection(settings: GrpcServerSettings, prefix: str = "") -> None:
    """Checks that a service's security settings are consistent and protect its ports, without opening any.

    `prefix` is the prefix of the service's environment variables, for the error message.

    Raises:
        InvalidConfigurationError: The message names the variable and the remedy.
    """
    group = f"{prefix}GRPC__"
    if settings.auth is not None and settings.tls is None:
        raise refused(
            f"{group}AUTH__IDENTITIES_FILE",
            f"{group}AUTH__IDENTITIES_FILE requires TLS; set {group}TLS__CERTIFICATE_FILE and {group}TLS__KEY_FILE",
        )
    if settings.plaintext_listen:
        _check_plaintext_listener(settings, group)
    check_port(
        settings,
        f"{group}LISTEN",
        identities_key=f"{group}AUTH__IDENTITIES_FILE",
        enforce_key=f"{group}AUTH__ENFORCE",
    )


def check_port(
    settings: GrpcServerSettings, key: str, *, identities_key: str, enforce_key: str
) -> None:
    """Refuses a port that other hosts can reach without an identity, unless the network is private.

    `key`, `identities_key` and `enforce_key` are this process's names for the listen address, the
    identities file and the enforcement switch. The error message uses them.

    Raises:
        InvalidConfigurationError: The port is unprotected, and the operator has not stated that the
            network is private.
    """
    if not is_exposed(settings.listen) or (settings.auth is not None and settings.auth.enforce):
        return
    remedy = f"remove {enforce_key}=false" if settings.auth else f"set {identities_key} with TLS"
    require_private_network(
        key,
        f"{key}={settings.listen} would let other hosts read and delete data without an identity",
        f"{remedy} (docs/secure/security.md), listen on 127.0.0.1",
    )


def _check_plaintext_listener(settings: GrpcServerSettings, group: str) -> None:
    """Checks the additional plaintext port of a server that uses TLS. `group` prefixes the variables.

    The port is refused if the main port has no TLS, if identities are enforced, or if it equals the
    main port. Beyond loopback, it needs a private network.
    """
    key, listen = f"{group}PLAINTEXT_LISTEN", settings.plaintext_listen or ""
    if settings.tls is None:
        problem = f"requires TLS on {group}LISTEN; remove it or set {group}TLS__CERTIFICATE_FILE"
    elif settings.auth is not None and settings.auth.enforce:
        problem = f"cannot authenticate callers; remove it or set {group}AUTH__ENFORCE=false"
    elif listen == settings.listen:
        problem = f"equals {group}LISTEN; choose another port"
    else:
        if is_exposed(listen):
            exposure = f"{key}={listen} would let other hosts read and delete data without TLS"
            require_private_network(key, exposure, "remove it")
        return
    raise refused(key, f"{key} {problem}")
