"""The console's certificate, which is renewed without a restart."""

import ssl
from contextlib import suppress
from pathlib import Path
from typing import Final

from aquifer_rpc.tls.contexts import ReloadingContext, new_context
from aquifer_rpc.tls.files import TlsFiles

_RELOAD_INTERVAL_S: Final = 5.0


def https_context(certificate: Path, key: Path) -> ssl.SSLContext:
    """Returns a server's context that gives each new connection the last valid pair of PEM files.

    Raises:
        InvalidConfigurationError: A file is unreadable, or the key does not match the certificate.
    """
    files = TlsFiles(
        authorities=None, certificates=certificate, key=key, interval_s=_RELOAD_INTERVAL_S
    )

    def load() -> ssl.SSLContext:
        context = new_context(server=True)
        context.load_cert_chain(certificate, key, password="")
        return context

    loaded_material, context = files.material, load()

    def newest() -> ssl.SSLContext:
        nonlocal loaded_material, context
        if (material := files.current()) is not loaded_material:
            # Loading fails if the files have changed again. The next connection then retries.
            with suppress(OSError):
                loaded_material, context = material, load()
        return context

    return ReloadingContext(newest)
