"""Settings of the storage service; variables begin with `AQUIFER_STORAGE_`."""

from enum import StrEnum
from pathlib import Path
from typing import Final, Literal, Self

from aquifer_rpc.settings import Group, GrpcClientSettings, GrpcServerSettings, ServiceSettings
from pydantic import Field, PositiveFloat, PositiveInt, SecretStr, model_validator

from aquifer_storage.domain.options import CHUNK_BYTES, MIB
from aquifer_storage.domain.transform.zstd_codec import DEFAULT_LEVEL, MAX_LEVEL, NO_CODEC, ZSTD

PREFIX: Final = "AQUIFER_STORAGE_"
ALONE: Final = "none"
"""Stands for the metadata service's addresses if there is no such service."""


class Backend(StrEnum):
    """Kinds of stores."""

    S3 = "s3"
    GCS = "gcs"
    AZURE = "azure"
    FILESYSTEM = "filesystem"


class Codec(StrEnum):
    """Chunk compression codecs."""

    NONE = NO_CODEC
    ZSTD = ZSTD


class S3Settings(Group):
    """The S3 store."""

    endpoint: str = "127.0.0.1:9000"
    """URL, or host:port. That is reached with TLS unless it is loopback."""
    bucket: str = "aquifer"
    """Bucket for the segments."""
    access_key: str = "aquifer"
    """Access key id."""
    secret_key: SecretStr = SecretStr("aquifer-secret")
    """Secret access key."""
    region: str = "us-east-1"
    """Region of the bucket. If unset, an AWS endpoint names it, or else `AWS_REGION` or
    `AWS_DEFAULT_REGION` unless the provider is `static`.
    """
    secure: bool = False
    """Uses TLS even for an endpoint on loopback."""
    ca_file: Path | None = None
    """PEM CA certificates to trust, reloaded on change; unset: certifi's roots."""
    credentials_file: Path | None = None
    """AWS shared credentials file, reloaded on change; unset: the access key and secret key."""
    profile: str = "default"
    """Profile in the credentials file."""
    credentials_provider: Literal[
        "static", "environment", "web_identity", "container", "instance"
    ] = "static"
    """The only source of credentials; `static` uses the two keys or the credentials file."""
    credentials_endpoint: str | None = None
    """URL of STS, the container agent or the instance metadata service; unset: from the provider's `AWS_*` variable."""
    sse: Literal["none", "s3", "kms"] = "none"
    """Server-side encryption requested for new objects; `none` leaves it to the bucket's default."""
    sse_kms_key_id: str | None = None
    """KMS key for `sse=kms`; unset: the store's default key."""
    virtual_host_style: bool | None = None
    """Uses virtual-hosted addressing; unset: path style, except on AWS."""
    sign_payloads: bool = True
    """Signs each payload's SHA-256 if there is no TLS. If off, only the CRC-32C is signed, which
    saves a fifth of the CPU.
    """
    create_bucket: bool = True
    """Creates the bucket when it is missing."""
    connections: PositiveInt = 32
    """Maximum concurrent requests; read-ahead uses at most half."""
    hedge_ratio: float = Field(default=0.04, ge=0, le=1)
    """Maximum fraction of GETs and WAL uploads that are resent when their response is late; 0 disables this."""
    connect_timeout_s: PositiveFloat = 5.0
    """Connection timeout."""
    read_timeout_s: PositiveFloat = 30.0
    """Inactivity timeout of a request; an upload must send 256 KiB within it."""
    retry_timeout_s: PositiveFloat = 20.0
    """How long a request is retried while the store is unavailable."""

    @model_validator(mode="after")
    def _scheme_fits(self) -> Self:
        if self.secure and self.endpoint.startswith("http://"):
            raise ValueError("secure contradicts an endpoint that begins with http://")
        return self


class CloudSettings(Group):
    """What the stores of Google and Azure have in common."""

    ca_file: Path | None = None
    """PEM CA certificates to trust for the store, reloaded on change; unset: certifi's roots."""
    connections: PositiveInt = 32
    """Maximum concurrent requests; read-ahead uses at most half."""
    hedge_ratio: float = Field(default=0.04, ge=0, le=1)
    """Maximum fraction of GETs and WAL uploads that are resent when their response is late; 0 disables this."""
    connect_timeout_s: PositiveFloat = 5.0
    """Connection timeout."""
    read_timeout_s: PositiveFloat = 30.0
    """Inactivity timeout of a request; an upload must send 256 KiB within it."""
    retry_timeout_s: PositiveFloat = 20.0
    """How long a request is retried while the store is unavailable."""


class GcsSettings(CloudSettings):
    """Google Cloud Storage."""

    bucket: str = ""
    """Bucket for the segments, which must exist; required."""
    endpoint: str | None = None
    """URL of a private endpoint or an emulator; unset: Google's."""
    credentials_file: Path | None = None
    """JSON key of a service account, or a configuration of workload identity federation; unset:
    Application Default Credentials.
    """
    anonymous: bool = False
    """Uses no credentials, for an emulator. Required with an http:// endpoint."""


class AzureSettings(CloudSettings):
    """Azure Blob Storage."""

    account: str = ""
    """Name of the storage account; required, unless the connection string has it."""
    container: str = "aquifer"
    """Container for the segments."""
    endpoint: str | None = None
    """URL of the account's Blob service; unset: `https://ACCOUNT.blob.core.windows.net`."""
    account_key: SecretStr | None = None
    """Shared key of the account. Without a key, SAS token or connection string, Azure's
    `DefaultAzureCredential` is used.
    """
    sas_token: SecretStr | None = None
    """Shared access signature with the permissions read, write, delete and list."""
    connection_string: SecretStr | None = None
    """Connection string, in place of the account, endpoint and key."""
    create_container: bool = True
    """Creates the container when it is missing."""


class FilesystemSettings(Group):
    """The filesystem store."""

    root: Path = Path("/var/lib/aquifer/segments")
    """Directory of the segments."""


class TopicSettings(Group):
    """Per-topic overrides; unset uses the default."""

    codec: Codec | None = None
    """Compression of chunks."""
    zstd_level: int | None = Field(default=None, ge=1, le=MAX_LEVEL)
    """Compression level."""
    chunk_size_bytes: int | None = Field(default=None, ge=1, le=1 << 30)
    """Target chunk size; a chunk ends at the first batch boundary at or after it."""


class CopySettings(Group):
    """Copy settings."""

    chunk_size_bytes: int = Field(default=CHUNK_BYTES, ge=1, le=1 << 30)
    """Target chunk size; a chunk ends at the first batch boundary at or after it."""
    codec: Codec = Codec.NONE
    """Chunk compression codec. Chunks that are already compressed or do not shrink are stored unchanged."""
    zstd_level: int = Field(default=DEFAULT_LEVEL, ge=1, le=MAX_LEVEL)
    """Compression level; higher is smaller and slower."""
    topics: dict[str, TopicSettings] = Field(default_factory=dict)
    """Per-topic overrides by name pattern, as JSON: `{"logs-*": {"codec": "zstd"}}`. The first match applies."""
    cpu_threads: PositiveInt | None = None
    """Threads for hashing, compression and encryption; unset: one per CPU."""
    part_size_bytes: int = Field(default=32 * MIB, ge=5 * MIB, le=1 << 30)
    """Part size of multipart uploads; S3 requires at least 5 MiB."""
    single_put_max_bytes: int = Field(default=64 * MIB, ge=0, le=1 << 30)
    """Segments up to this size are uploaded in one request."""
    parallel_parts: int | None = Field(default=None, ge=1, le=64)
    """Concurrent part uploads per copy, within the memory budget; unset: sized from the store's observed speed."""
    budget_bytes: PositiveInt = 160 * MIB
    """Memory budget shared by all copies, for parts, chunks and indexes."""
    timeout_s: PositiveFloat = 6 * 3600.0
    """Maximum duration of a copy, regardless of the caller's deadline."""
    sweep_uploads_after_s: PositiveFloat = 24 * 3600.0
    """Age at which an unfinished multipart upload is aborted; at least `timeout_s`."""
    sweep_interval_s: PositiveFloat = 3600.0
    """Interval between sweeps of unfinished uploads; the first runs at startup."""
    sweep_objects_after_s: PositiveFloat = 24 * 3600.0
    """Age, by the store's clock, at which the objects of failed copies are deleted; at least twice `timeout_s`."""
    sweep_objects_interval_s: PositiveFloat = 24 * 3600.0
    """Interval between sweeps for failed copies. Each lists the whole store; the first runs at startup."""

    @model_validator(mode="after")
    def _copies_end_before_they_are_garbage(self) -> Self:
        if self.sweep_objects_after_s < 2 * self.timeout_s:
            raise ValueError("sweep_objects_after_s must be at least twice timeout_s")
        if self.sweep_uploads_after_s < self.timeout_s:
            raise ValueError("sweep_uploads_after_s must be at least timeout_s")
        return self


class ReadSettings(Group):
    """Read settings."""

    chunk_cache_bytes: PositiveInt = 256 * MIB
    """Memory budget for chunks, cached or being read."""
    read_ahead_bytes: int = Field(default=96 * MIB, ge=0)
    """Maximum read-ahead per sequential reader; 0 disables it. The amount adapts to the store's speed."""
    read_size_bytes: PositiveInt = 12 * MIB
    """Target size of a read request to the store, rounded up to whole chunks."""
    read_timeout_s: PositiveFloat = 60.0
    """Timeout of a chunk request, including retries."""


class WalSettings(Group):
    """WAL files of diskless topics."""

    cache_bytes: PositiveInt = 256 * MIB
    """Memory budget for recently written or read WAL files. A file is downloaded once while it stays cached."""
    max_transfers: PositiveInt = 16
    """Maximum concurrent WAL transfers in each direction. Each holds a file in memory. As many
    uploads of up to 64 KiB may run beside them.
    """


class DiskCacheSettings(Group):
    """Chunks on disk, as they are stored; all worker processes share them, and they survive restarts."""

    folder: Path | None = None
    """Directory of the disk cache; unset: disabled."""
    capacity_bytes: PositiveInt = 10 * 1024 * MIB
    """Maximum size of the disk cache."""


class EncryptionSettings(Group):
    """Encryption of stored data."""

    key_ring_file: Path | None = None
    """JSON file that lists the key-encryption keys, reloaded on change. Enables encryption of new segments."""
    login_key_file: Path | None = None
    """File with a key that encrypts only the logins of links, where there is no key ring. It is
    created if it is missing and its folder is writable.
    """


class MetadataLinkSettings(Group):
    """The metadata service that describes this store."""

    endpoints: str = ""
    """Comma-separated host:port addresses; required. With `none` the service runs alone: it has no
    trash, detects no wrong bucket or second database, and finishes no stalled deletions.
    """
    client: GrpcClientSettings = GrpcClientSettings(max_attempts=2)
    """gRPC client settings."""
    interval_s: PositiveFloat = 5.0
    """Interval between checks for a wrong bucket, a missing safeguard, a second database and stalled deletions."""
    deletion_stalled_after_s: PositiveFloat = 10.0
    """Age at which this service finishes a segment deletion that Apache Kafka started."""


class StorageSettings(ServiceSettings):
    """Settings of the storage service."""

    well_known_address = "127.0.0.1:7100"

    workers: int = Field(default=1, ge=1, le=64)
    """Worker processes sharing the port and the disk cache. Memory budgets and connection limits apply per worker."""
    grpc: GrpcServerSettings = GrpcServerSettings(stream_window_bytes=MIB)
    """gRPC server settings. Each copy waiting for the upload budget buffers one flow control window."""
    backend: Backend = Backend.S3
    """Object store backend."""
    key_prefix: str = ""
    """Prefix of every object key."""
    read_only: bool = False
    """Refuses all writes and deletions, so that a recovery can be rehearsed while the cluster runs."""
    metadata: MetadataLinkSettings = MetadataLinkSettings()
    """The metadata service that describes this store."""
    s3: S3Settings = Field(default_factory=S3Settings)  # keeps `model_fields_set` meaningful
    """The S3 store."""
    gcs: GcsSettings = GcsSettings()
    """Google Cloud Storage."""
    azure: AzureSettings = AzureSettings()
    """Azure Blob Storage."""
    filesystem: FilesystemSettings = FilesystemSettings()
    """The filesystem store."""
    copying: CopySettings = CopySettings()
    """Copying."""
    encryption: EncryptionSettings = EncryptionSettings()
    """Encryption."""
    reading: ReadSettings = ReadSettings()
    """Reading."""
    wal: WalSettings = WalSettings()
    """WAL files of diskless topics."""
    disk_cache: DiskCacheSettings = DiskCacheSettings()
    """On-disk chunk cache."""
    limits_file: Path | None = None
    """JSON file that limits copy, fetch, verify and delete, reloaded on change: `{"copy":
    {"bytes_per_s": 104857600, "concurrency": 8}}`.
    """
    limits_check_interval_s: PositiveFloat = 1.0
    """Interval between checks of the limits file."""
