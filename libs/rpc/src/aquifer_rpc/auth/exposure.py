"""Tells whether a listen address is reachable from other machines."""

import ipaddress


def is_loopback(host: str) -> bool:
    """Whether a host to listen on is local; names other than `localhost` are assumed not to be."""
    try:
        return ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host.lower() == "localhost"


def is_exposed(listen: str) -> bool:
    """Whether a gRPC listen address is neither on loopback nor a Unix socket."""
    return not (
        listen.startswith(("unix:", "unix-abstract:")) or is_loopback(listen.rpartition(":")[0])
    )
