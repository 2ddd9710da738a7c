"""Refuses to open an unsecured port to other hosts, unless the operator has declared the network private."""

from urllib.parse import urlsplit

from aquifer_rpc.auth.exposure import is_exposed, is_loopback
from aquifer_rpc.auth.private_network import require_private_network

from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.config.keys.oauth_keys import JWKS_URL
from aquifer_broker.config.security import ListenerSecurity
from aquifer_broker.config.settings import missing_setting
from aquifer_broker.config.suite_tls import check_log_service


def check_exposure(config: BrokerConfig) -> None:
    """Checks every port that the broker would open.

    Worker processes and the extra inter-broker port use the listeners' hosts, so they need no check
    of their own.

    Raises:
        InvalidConfigurationError: Other hosts could use a port without TLS and a login, and the
            network is not stated to be private. Or the file is meant for several hosts, and names
            no listener.
    """
    if "listeners" not in config.properties:
        _check_default_listener(config)
    for listener in config.listeners:
        security = config.security.listeners[listener.name]
        if not is_loopback(listener.host) and not (security.has_tls and security.authenticates):
            missing = "TLS" if security.authenticates else "a login"
            require_private_network(
                "listeners",
                f"{listener} in listeners would serve other hosts without {missing}",
                (
                    "give it SASL_SSL, or SSL with ssl.client.auth=required "
                    "(docs/secure/kafka-security.md), listen on 127.0.0.1"
                ),
            )
        _check_signing_keys(security)
    if config.remote_storage_enabled:
        check_log_service(config.values)


def _check_default_listener(config: BrokerConfig) -> None:
    """Refuses a configuration that sets no `listeners` but is evidently meant for several hosts.

    Kafka's default listener is on every interface, but Aquifer's is on loopback. A file that relies
    on Kafka's default would register an address at which nobody finds this broker.
    """
    [listener], [advertised] = config.listeners, config.advertised_listeners
    if not is_loopback(advertised.host):
        cause = f"advertised.listeners has {advertised}"
    elif remote := [address for address in config.metadata_endpoints if _is_remote(address)]:
        cause = f"the metadata service is at {remote[0]}"
    else:
        return
    raise missing_setting(
        "listeners",
        f"the default serves only this host, but {cause}; set listeners=PLAINTEXT://:{listener.port}"
        f" or a secure listener to serve other hosts, or listeners={listener}",
    )


def _is_remote(endpoint: str) -> bool:
    address = endpoint if endpoint.startswith("unix") else endpoint.rpartition("/")[2]
    return is_exposed(address.removeprefix("dns:"))


def _check_signing_keys(security: ListenerSecurity) -> None:
    """Refuses to fetch OAuth signing keys from another host over plain HTTP, unless the network is private."""
    url = urlsplit(security.oauth.keys.url if security.oauth else "")
    if url.scheme == "http" and not is_loopback(url.hostname or ""):
        require_private_network(
            JWKS_URL,
            f"{JWKS_URL} reaches {url.hostname} without TLS, so whoever alters that traffic could sign in as anyone",
            "use https",
        )
