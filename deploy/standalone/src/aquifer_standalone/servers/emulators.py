"""The emulators of Azure Blob Storage and Google Cloud Storage, as supervised processes on 127.0.0.1."""

import asyncio
import base64
import secrets
import shutil
from abc import ABC, abstractmethod
from contextlib import closing
from pathlib import Path
from typing import ClassVar, Final

from aquifer_admin.credentials.kept_text import kept_text
from aquifer_core.errors import InvalidConfigurationError
from aquifer_storage.adapters.cloud.options import AzureOptions, GcsOptions
from aquifer_storage.adapters.cloud.store import PAGE_OBJECTS, cloud_client

from aquifer_standalone.ports import LOOPBACK, LoopbackPort, hold_port
from aquifer_standalone.spec import ProcessSpec

_ACCOUNT: Final = "aquifer"


class Emulator(ABC):
    """An emulator with its data under `root` and one bucket. `program` is a path; None looks on PATH.

    Raises:
        InvalidConfigurationError: the program, or the extra of its back end, is not installed.
    """

    PROGRAM: ClassVar[str]
    _INSTALL: ClassVar[str]

    def __init__(
        self,
        root: Path,
        *,
        bucket: str,
        port: LoopbackPort | None = None,
        program: str | None = None,
    ) -> None:
        path = shutil.which(program or self.PROGRAM)
        if path is None:
            raise InvalidConfigurationError(f"{self.PROGRAM} is not on PATH; run `{self._INSTALL}`")
        self.bucket = bucket
        self._program = str(Path(path).absolute())
        self._root = root.resolve()
        self._port = port or hold_port()
        self._url = f"http://{LOOPBACK}:{self._port.number}"
        # Making a client fails at once if the back end's library is not installed.
        cloud_client(self.options(bucket)).close()

    @abstractmethod
    def options(self, bucket: str) -> GcsOptions | AzureOptions:
        """How to reach a bucket, with explicit credentials."""

    @abstractmethod
    def storage_environment(self) -> dict[str, str]:
        """The variables that point a storage service at the bucket."""

    @abstractmethod
    def _command(self) -> tuple[tuple[str, ...], dict[str, str]]:
        """The program's arguments and variables."""

    def spec(self) -> ProcessSpec:
        """Describe the server to a supervisor."""
        arguments, environment = self._command()
        return ProcessSpec(
            name="emulator",
            argv=(self._program, *arguments),
            env=environment,
            cwd=self._root,
            readiness=lambda: asyncio.to_thread(self._is_ready),
            ports=(self._port,),
        )

    def create_bucket(self, bucket: str) -> None:
        """Create a bucket unless it exists. Blocks, and raises unless the emulator is running."""
        with closing(cloud_client(self.options(bucket))) as client:
            client.check()

    def sizes(self, prefix: str = "") -> dict[str, int]:
        """The size of each object under a prefix. Blocks."""
        sizes: dict[str, int] = {}
        token: str | None = None
        with closing(cloud_client(self.options(self.bucket))) as client:
            while True:
                page = client.list_page(prefix, token, PAGE_OBJECTS)
                sizes |= {info.key: info.size_bytes for info in page.objects}
                if not (token := page.next_token):
                    return sizes

    def _is_ready(self) -> bool:
        self.create_bucket(self.bucket)
        return True


class Azurite(Emulator):
    """Microsoft's emulator of Blob Storage.

    It saves its index every five seconds, so a crash loses the latest writes.
    """

    PROGRAM = "azurite-blob"
    _INSTALL = "npm install --global azurite@3.38.0"

    def options(self, bucket: str) -> AzureOptions:
        return AzureOptions(
            endpoint=f"{self._url}/{_ACCOUNT}",
            account=_ACCOUNT,
            account_key=self._key(),
            container=bucket,
            create_container=True,
        )

    def storage_environment(self) -> dict[str, str]:
        return {
            "AQUIFER_STORAGE_BACKEND": "azure",
            "AQUIFER_STORAGE_AZURE__ENDPOINT": f"{self._url}/{_ACCOUNT}",
            "AQUIFER_STORAGE_AZURE__ACCOUNT": _ACCOUNT,
            "AQUIFER_STORAGE_AZURE__ACCOUNT_KEY": self._key(),
            "AQUIFER_STORAGE_AZURE__CONTAINER": self.bucket,
        }

    def _command(self) -> tuple[tuple[str, ...], dict[str, str]]:
        arguments = (
            *("--blobHost", LOOPBACK),
            *("--blobPort", str(self._port.number)),
            *("--location", str(self._root / "azurite")),
            "--silent",
            "--disableTelemetry",
        )
        return arguments, {"AZURITE_ACCOUNTS": f"{_ACCOUNT}:{self._key()}"}

    def _key(self) -> str:
        return kept_text(
            self._root / "azurite.secret",
            lambda: base64.b64encode(secrets.token_bytes(32)).decode(),
        )


class FakeGcsServer(Emulator):
    """Francisco Souza's emulator of Google Cloud Storage. It checks no credentials."""

    PROGRAM = "fake-gcs-server"
    _INSTALL = "go install github.com/fsouza/fake-gcs-server@v1.56.1"

    def options(self, bucket: str) -> GcsOptions:
        return GcsOptions(endpoint=self._url, bucket=bucket, anonymous=True)

    def storage_environment(self) -> dict[str, str]:
        return {
            "AQUIFER_STORAGE_BACKEND": "gcs",
            "AQUIFER_STORAGE_GCS__ENDPOINT": self._url,
            "AQUIFER_STORAGE_GCS__ANONYMOUS": "true",
            "AQUIFER_STORAGE_GCS__BUCKET": self.bucket,
        }

    def create_bucket(self, bucket: str) -> None:
        """Creates a bucket unless it exists. For this emulator, a bucket is a folder."""
        (self._root / "fake-gcs" / bucket).mkdir(parents=True, exist_ok=True)
        super().create_bucket(bucket)

    def _command(self) -> tuple[tuple[str, ...], dict[str, str]]:
        arguments = (
            "-scheme=http",
            f"-host={LOOPBACK}",
            f"-port={self._port.number}",
            "-backend=filesystem",
            f"-filesystem-root={self._root / 'fake-gcs'}",
            "-log-level=warn",
        )
        # The emulator reports times in the local zone, and Google's library parses only UTC.
        return arguments, {"TZ": "UTC"}
