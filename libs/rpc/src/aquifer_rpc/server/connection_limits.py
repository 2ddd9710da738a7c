"""Bounds the connections of a gRPC server."""

from aquifer_core.bounds.connections import GRPC_HANDSHAKE, GRPC_HEADERS, GRPC_IDLE, GRPC_STREAMS

from aquifer_rpc.process.open_files import open_files_limit
from aquifer_rpc.settings import GrpcServerSettings


def connection_options(settings: GrpcServerSettings) -> list[tuple[str, int]]:
    """Returns the server options that limit connections.

    A connection counts from the moment that it is accepted. The limit leaves half of the file
    descriptors for other work.
    """
    # gRPC applies the limit to each listen address separately.
    addresses = 2 if settings.plaintext_listen else 1
    connections = min(settings.max_connections, open_files_limit() // 2 // addresses)
    return [
        ("grpc.max_allowed_incoming_connections", connections),
        ("grpc.server_handshake_timeout_ms", GRPC_HANDSHAKE.most * 1000),
        ("grpc.max_connection_idle_ms", GRPC_IDLE.most * 1000),
        ("grpc.max_concurrent_streams", GRPC_STREAMS.most),
        ("grpc.absolute_max_metadata_size", GRPC_HEADERS.most),
    ]
