"""Builds gRPC credentials from TLS files."""

import grpc

from aquifer_rpc.tls.files import TlsFiles, TlsMaterial


def server_credentials(files: TlsFiles) -> grpc.ServerCredentials:
    """Returns server credentials that use the latest files at each handshake.

    Clients must present a certificate if the files include a CA. gRPC calls `fetch` serially from
    its own threads. Existing connections are unaffected by a change.
    """
    in_use = files.material

    def fetch() -> grpc.ServerCertificateConfiguration | None:
        """Returns the new configuration for gRPC, or None if the files have not changed."""
        nonlocal in_use
        newest = files.material
        if newest is in_use:
            return None
        in_use = newest
        return _configuration(newest)

    return grpc.dynamic_ssl_server_credentials(
        _configuration(in_use),
        fetch,  # type: ignore[arg-type]  # the stubs do not know that None means "nothing new"
        require_client_authentication=in_use.authorities is not None,
    )


def client_credentials(material: TlsMaterial) -> grpc.ChannelCredentials:
    """Credentials of a client, fixed for the life of a channel."""
    return grpc.ssl_channel_credentials(
        root_certificates=material.authorities,
        private_key=material.key,
        certificate_chain=material.certificates,
    )


def _configuration(material: TlsMaterial) -> grpc.ServerCertificateConfiguration:
    return grpc.ssl_server_certificate_configuration(
        [(material.key or b"", material.certificates or b"")],
        root_certificates=material.authorities,
    )
