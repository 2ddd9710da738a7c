"""MinIO as a supervised process on 127.0.0.1."""

import shutil
from collections.abc import Mapping
from pathlib import Path

from aquifer_core.errors import InvalidConfigurationError

from aquifer_standalone.ports import LOOPBACK, LoopbackPort, hold_port
from aquifer_standalone.readiness import S3Target, s3_writable
from aquifer_standalone.spec import ProcessSpec


class MinioServer:
    """A single-drive MinIO server with its data under `root`/minio and one bucket.

    `program` is a path, or a name on PATH. `environment` adds `MINIO_*` variables.

    Raises:
        InvalidConfigurationError: the program is not installed.
    """

    def __init__(
        self,
        root: Path,
        *,
        access_key: str,
        secret_key: str,
        bucket: str,
        port: LoopbackPort | None = None,
        program: str = "minio",
        environment: Mapping[str, str] | None = None,
    ) -> None:
        path = shutil.which(program)
        if path is None:
            raise InvalidConfigurationError(
                f"{program} is not on PATH; install MinIO (conda-forge has it as minio-server)"
            )
        self.bucket = bucket
        self._program = Path(path).absolute()
        self._root = root.resolve()
        self._environment = dict(environment or {})
        self._port = port or hold_port()
        self.target = S3Target(
            endpoint=f"{LOOPBACK}:{self._port.number}", access_key=access_key, secret_key=secret_key
        )

    def spec(self) -> ProcessSpec:
        """Describe the server to a supervisor."""
        return ProcessSpec(
            name="s3",
            argv=(
                str(self._program),
                "server",
                f"--address={self.target.endpoint}",
                # Certificates in the user's ~/.minio would turn TLS on.
                f"--certs-dir={self._root / 'minio-certs'}",
                str(self._root / "minio"),
            ),
            env={
                "MINIO_ROOT_USER": self.target.access_key,
                "MINIO_ROOT_PASSWORD": self.target.secret_key,
                "MINIO_UPDATE": "off",
                "MINIO_BROWSER": "off",
                **self._environment,
            },
            cwd=self._root,
            readiness=lambda: s3_writable(self.target, self.bucket),
            ports=(self._port,),
        )
