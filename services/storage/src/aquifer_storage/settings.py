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
    """A URL, or `host:port`. Without a scheme, TLS is used unless the host is a loopback address."""
    bucket: str = "aquifer"
    """Bucket for the segments."""
    access_key: str = "aquifer"
    """Access key id."""
    secret_key: SecretStr = SecretStr("aquifer-secret")
    """Secret access key."""
    region: str = "us-east-1"
    """Region of the bucket. If you set no region, the service takes it from the host name of an AWS
    endpoint. If the host name has none, the service uses `AWS_REGION` or `AWS_DEFAULT_REGION`.
    These two variables are ignored if the credentials provider is `static`.
    """
    secure: bool = False
    """Uses TLS even if the endpoint is a loopback address."""
    ca_file: Path | None = None
    """PEM file with the CA certificates to trust for the store. It is reloaded when it changes. If
    unset, the root certificates of Python's `certifi` package are trusted.
    """
    credentials_file: Path | None = None
    """AWS shared credentials file, which is reloaded when it changes. If unset, the configured
    access key and secret key are used.
    """
    profile: str = "default"
    """Name of the profile to use in the AWS credentials file."""
    credentials_provider: Literal[
        "static", "environment", "web_identity", "container", "instance"
    ] = "static"
    """Where the credentials come from; there is no fallback to another source. `static` uses either
    the configured access key and secret key, or the credentials file.
    """
    credentials_endpoint: str | None = None
    """URL of the service that issues temporary credentials: AWS STS, the container agent or the
    instance metadata service. If unset, the URL comes from the `AWS_*` environment variable that
    belongs to the chosen credentials provider.
    """
    sse: Literal["none", "s3", "kms"] = "none"
    """Server-side encryption to request for new objects. With `none`, the bucket's default
    encryption applies.
    """
    sse_kms_key_id: str | None = None
    """KMS key to use when server-side encryption is `kms`. If unset, the store's default key is used."""
    virtual_host_style: bool | None = None
    """Whether the bucket is named in the host name (virtual-hosted style) instead of in the URL's
    path. If unset, virtual-hosted style is used for AWS, and path style for other stores.
    """
    sign_payloads: bool = True
    """Whether a request's signature covers the SHA-256 hash of the request's body. This applies
    only to requests that are sent without TLS. If false, the signature covers only the body's
    CRC-32C checksum, which saves a fifth of the CPU time.
    """
    create_bucket: bool = True
    """Creates the bucket when it is missing."""
    connections: PositiveInt = 32
    """Maximum number of concurrent requests to the store. Read-ahead uses at most half of them."""
    hedge_ratio: float = Field(default=0.04, ge=0, le=1)
    """If the response to a GET or a WAL file upload is late, the service sends the request a second
    time. It does so for at most this fraction of those requests; 0 disables it.
    """
    connect_timeout_s: PositiveFloat = 5.0
    """Timeout for opening a connection to the store."""
    read_timeout_s: PositiveFloat = 30.0
    """A request to the store fails if it makes no progress for this long. An upload must send at
    least 256 KiB in that time.
    """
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
    """PEM file with the CA certificates to trust for the store. It is reloaded when it changes. If
    unset, the root certificates of Python's `certifi` package are trusted.
    """
    connections: PositiveInt = 32
    """Maximum number of concurrent requests to the store. Read-ahead uses at most half of them."""
    hedge_ratio: float = Field(default=0.04, ge=0, le=1)
    """If the response to a GET or a WAL file upload is late, the service sends the request a second
    time. It does so for at most this fraction of those requests; 0 disables it.
    """
    connect_timeout_s: PositiveFloat = 5.0
    """Timeout for opening a connection to the store."""
    read_timeout_s: PositiveFloat = 30.0
    """A request to the store fails if it makes no progress for this long. An upload must send at
    least 256 KiB in that time.
    """
    retry_timeout_s: PositiveFloat = 20.0
    """How long a request is retried while the store is unavailable."""


class GcsSettings(CloudSettings):
    """Google Cloud Storage."""

    bucket: str = ""
    """Bucket for the segments. This setting is required for Google Cloud Storage, and the bucket
    must already exist.
    """
    endpoint: str | None = None
    """URL of a private endpoint or an emulator. If unset, Google's public endpoint is used."""
    credentials_file: Path | None = None
    """File with the JSON key of a service account, or with a configuration for workload identity
    federation. If unset, Google's Application Default Credentials are used.
    """
    anonymous: bool = False
    """Sends requests without credentials, which is meant for an emulator. It must be true if the
    endpoint begins with `http://`.
    """


class AzureSettings(CloudSettings):
    """Azure Blob Storage."""

    account: str = ""
    """Name of the Azure storage account. It is required unless the connection string names the account."""
    container: str = "aquifer"
    """Container for the segments."""
    endpoint: str | None = None
    """URL of the account's Blob service. It defaults to `https://ACCOUNT.blob.core.windows.net`."""
    account_key: SecretStr | None = None
    """Shared key of the account. Without a key, SAS token or connection string, Azure's
    `DefaultAzureCredential` is used.
    """
    sas_token: SecretStr | None = None
    """Shared access signature with the permissions read, write, delete and list."""
    connection_string: SecretStr | None = None
    """Azure connection string, which you can give instead of the account name, endpoint and account key."""
    create_container: bool = True
    """Creates the container when it is missing."""


class FilesystemSettings(Group):
    """The filesystem store."""

    root: Path = Path("/var/lib/aquifer/segments")
    """Directory in which the `filesystem` backend stores the segments."""


class TopicSettings(Group):
    """Per-topic overrides; unset uses the default."""

    codec: Codec | None = None
    """Compression of chunks."""
    zstd_level: int | None = Field(default=None, ge=1, le=MAX_LEVEL)
    """Compression level."""
    chunk_size_bytes: int | None = Field(default=None, ge=1, le=1 << 30)
    """Target size of a chunk. A chunk ends at the first batch boundary at which it has reached this size."""


class CopySettings(Group):
    """Copy settings."""

    chunk_size_bytes: int = Field(default=CHUNK_BYTES, ge=1, le=1 << 30)
    """Target size of a chunk. A chunk ends at the first batch boundary at which it has reached this size."""
    codec: Codec = Codec.NONE
    """Chunk compression codec. Chunks that are already compressed or do not shrink are stored unchanged."""
    zstd_level: int = Field(default=DEFAULT_LEVEL, ge=1, le=MAX_LEVEL)
    """zstd compression level. Higher levels make smaller chunks, but are slower."""
    topics: dict[str, TopicSettings] = Field(default_factory=dict)
    """Overrides `codec`, `zstd_level` or `chunk_size_bytes` for some topics. The value is a JSON
    object whose keys are patterns of topic names, as in `{"logs-*": {"codec": "zstd"}}`. The first
    pattern that matches a topic applies.
    """
    cpu_threads: PositiveInt | None = None
    """Number of threads for hashing, compression and encryption. If unset, there is one per CPU."""
    part_size_bytes: int = Field(default=32 * MIB, ge=5 * MIB, le=1 << 30)
    """Part size of multipart uploads; S3 requires at least 5 MiB."""
    single_put_max_bytes: int = Field(default=64 * MIB, ge=0, le=1 << 30)
    """Segments up to this size are uploaded in one request."""
    parallel_parts: int | None = Field(default=None, ge=1, le=64)
    """Number of parts that one segment copy uploads at once, as far as the memory budget for copies
    allows. If unset, the number adapts to the store's observed speed.
    """
    budget_bytes: PositiveInt = 160 * MIB
    """Memory that all running segment copies share for their upload parts, chunks and indexes."""
    timeout_s: PositiveFloat = 6 * 3600.0
    """Maximum duration of one segment copy, even if the caller's deadline is later."""
    sweep_uploads_after_s: PositiveFloat = 24 * 3600.0
    """Age at which an unfinished multipart upload is aborted. It must be at least
    `AQUIFER_STORAGE_COPYING__TIMEOUT_S`.
    """
    sweep_interval_s: PositiveFloat = 3600.0
    """Interval between checks for unfinished multipart uploads to abort. The first check runs at startup."""
    sweep_objects_after_s: PositiveFloat = 24 * 3600.0
    """Objects that failed copies left behind are deleted at this age, measured by the store's
    clock. The value must be at least twice `AQUIFER_STORAGE_COPYING__TIMEOUT_S`.
    """
    sweep_objects_interval_s: PositiveFloat = 24 * 3600.0
    """Interval between sweeps, which delete the objects that failed copies left behind. Each sweep
    lists the whole store, and the first one runs at startup.
    """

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
    """Memory for the chunks of remote segments that are cached or are being read."""
    read_ahead_bytes: int = Field(default=96 * MIB, ge=0)
    """Maximum number of bytes that are read ahead for each sequential reader; 0 disables
    read-ahead. Below this limit, the amount adapts to the store's speed.
    """
    read_size_bytes: PositiveInt = 12 * MIB
    """Target size of a read request to the store, rounded up to whole chunks."""
    read_timeout_s: PositiveFloat = 60.0
    """Timeout for reading chunks from the store, including retries."""


class WalSettings(Group):
    """WAL files of diskless topics."""

    cache_bytes: PositiveInt = 256 * MIB
    """Memory for the cache of recently written or read WAL files. A cached file is not downloaded again."""
    max_transfers: PositiveInt = 16
    """Maximum number of concurrent transfers of WAL files. The limit applies separately to
    downloads, to uploads of up to 64 KiB, and to larger uploads. Each transfer holds one file in
    memory.
    """


class DiskCacheSettings(Group):
    """Chunks on disk, as they are stored; all worker processes share them, and they survive restarts."""

    folder: Path | None = None
    """Directory in which chunks of remote segments are cached on disk. If unset, there is no disk cache."""
    capacity_bytes: PositiveInt = 10 * 1024 * MIB
    """Maximum size of the disk cache."""


class EncryptionSettings(Group):
    """Encryption of stored data."""

    key_ring_file: Path | None = None
    """The key ring: a JSON file that lists the key-encryption keys, and is reloaded when it
    changes. Setting it turns on the encryption of new segments.
    """
    login_key_file: Path | None = None
    """File with an encryption key for the credentials that links use at their source clusters. The
    key encrypts nothing else. If a key ring is configured, new credentials are encrypted with the
    key ring instead. If the file is missing and its directory is writable, the service creates the
    file.
    """


class MetadataLinkSettings(Group):
    """The metadata service that describes this store."""

    endpoints: str = ""
    """Comma-separated `host:port` addresses of the metadata service. You must set either these
    addresses or the value `none`. With `none`, the storage service runs without a metadata service.
    The storage service then keeps no trash, and does not finish segment deletions that have
    stalled. It also cannot detect that it has the wrong bucket, or that a second database uses the
    bucket.
    """
    client: GrpcClientSettings = GrpcClientSettings(max_attempts=2)
    """gRPC client settings."""
    interval_s: PositiveFloat = 5.0
    """Interval between the storage service's periodic checks. The service checks that it has the
    right bucket, that no second database uses the bucket, and that no segment deletion has stalled.
    It also checks that it has every [safeguard](../install/object-stores.md#safeguards) that the
    store requires, such as a key ring.
    """
    deletion_stalled_after_s: PositiveFloat = 10.0
    """If Apache Kafka has begun to delete a segment and has not finished after this long, the
    storage service finishes the deletion.
    """


class StorageSettings(ServiceSettings):
    """Settings of the storage service."""

    well_known_address = "127.0.0.1:7100"

    workers: int = Field(default=1, ge=1, le=64)
    """Number of worker processes, which share the port and the disk cache. Memory budgets and
    connection limits apply to each worker separately.
    """
    grpc: GrpcServerSettings = GrpcServerSettings(stream_window_bytes=MIB)
    """gRPC server settings. Each copy waiting for the upload budget buffers one flow control window."""
    backend: Backend = Backend.S3
    """Object store backend."""
    key_prefix: str = ""
    """Prefix of every object key."""
    read_only: bool = False
    """Makes the service refuse all writes and deletions. Use it to rehearse a recovery on the
    bucket of a running cluster.
    """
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
    """JSON file that limits the rate and concurrency of the operations `copy`, `fetch`, `verify`
    and `delete`, as in `{"copy": {"bytes_per_s": 104857600, "concurrency": 8}}`. It is reloaded
    when it changes.
    """
    limits_check_interval_s: PositiveFloat = 1.0
    """Interval at which `AQUIFER_STORAGE_LIMITS_FILE` is checked for changes."""
