"""Checks the address of a bucket, and chooses its region."""

import re
from dataclasses import dataclass
from typing import Final
from urllib.parse import urlsplit

import structlog
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.text.redaction import quotable
from aquifer_rpc.auth.exposure import is_loopback
from minio.helpers import BaseURL, check_bucket_name, check_object_name

logger = structlog.get_logger(__name__)

_DIRECTORY_BUCKET_SUFFIXES: Final = ("--x-s3", "--xa-s3")
_NO_DIRECTORY_BUCKETS: Final = (
    "S3 Express directory buckets are not supported, because their listings are unsorted;"
    " use a general purpose bucket"
)
_AWS_REMEDY: Final = "use https://s3.<region>.amazonaws.com"
_INCLUDES_BUCKET: Final = r"it includes a bucket; use https://\g<service>, and set s3.bucket"
# AWS hosts that cannot work, and why. The first match applies.
_UNUSABLE_HOSTS: Final = (
    (r"(.+\.)?s3express-.+\.amazonaws\.com(\.cn)?", _NO_DIRECTORY_BUCKETS),
    (
        r"(.+\.)?s3-(website|control)[.-].+\.amazonaws\.com(\.cn)?",
        f"it does not serve the object API; {_AWS_REMEDY}",
    ),
    # minio would add the region a second time. It knows the two hosts of us-gov-west-1.
    (
        r"s3-(?!us-gov-west-1\.)(?P<region>[a-z]{2}(-[a-z]+)+-\d+)\.amazonaws\.com",
        r"this legacy form is not supported; use https://s3.\g<region>.amazonaws.com",
    ),
    (
        r"(?!(bucket|accesspoint)\.vpce-).+\.(?P<service>s3([.-][a-z0-9.-]+)?\.amazonaws\.com(\.cn)?)",
        _INCLUDES_BUCKET,
    ),
)
_LOAD_BALANCER_SUFFIX: Final = ".elb.amazonaws.com"
# These hosts include a bucket, and treat the bucket setting as a folder in it. Listings fail, but
# they draw only a warning, because what was stored there must stay readable.
_BUCKET_HOST: Final = re.compile(
    r".+\.(?P<service>s3\.[a-z0-9-]+\.backblazeb2\.com|[a-z]+\d\.digitaloceanspaces\.com"
    r"|storage\.googleapis\.com)"
)
_PROVIDERS: Final = re.compile(
    r"(.+\.)?(amazonaws\.com(\.cn)?|googleapis\.com|backblazeb2\.com|digitaloceanspaces\.com|cloudflarestorage\.com"
    r"|wasabisys\.com|oraclecloud\.com|aliyuncs\.com|myqcloud\.com|myhuaweicloud\.com|appdomain\.cloud|scw\.cloud"
    r"|ovh\.net|linodeobjects\.com|your-objectstorage\.com|tigris\.dev|storage\.dev|yandexcloud\.net)"
)


def is_of_provider(endpoint: str) -> bool:
    """Whether an endpoint belongs to a well-known provider of object storage."""
    host = urlsplit(f"//{checked_address(endpoint)}").hostname or ""
    return bool(_PROVIDERS.fullmatch(host.rstrip(".")))


def uses_tls(endpoint: str, *, secure: bool) -> bool:
    """Whether requests use TLS.

    They always do if `secure` is set. Otherwise they do unless the endpoint begins with `http://`,
    or is a loopback address without a scheme.
    """
    scheme, has_scheme, _ = endpoint.strip().rstrip("/").partition("://")
    return secure or (scheme != "http" if has_scheme else not is_loopback(_host(scheme)))


@dataclass(frozen=True, slots=True, kw_only=True)
class Regions:
    """Where to look for a bucket.

    Attributes:
        first: the region to which requests go.
        other: the region to which they go once AWS says that the bucket is there.
            Stored by 0.2.0: a bucket in this region, whichever one the endpoint names.
        contradiction: describes settings that name two regions, in which case no bucket is created.
    """

    first: str
    other: str | None = None
    contradiction: str | None = None


def checked_address(endpoint: str) -> str:
    """Return the `host[:port]` of an endpoint.

    Raises:
        InvalidConfigurationError: the endpoint cannot work. Users, paths and queries are not
            quoted, because they may hold secrets.
    """
    address = re.sub(r"^https?://", "", endpoint.strip()).rstrip("/")
    if "@" in address:
        raise _refused("endpoint", "contains a user or password; set the access keys instead")
    if "://" in address:
        raise _refused(
            "endpoint", "must be host:port, or a URL that begins with http:// or https://"
        )
    if re.search(r"[/?#]", address):
        raise _refused(
            "endpoint",
            "has a path or query; end it after the host and port, and set s3.bucket and the key prefix",
        )
    host = _host(address)
    if not host:
        raise _refused("endpoint", f"is {quotable(address)!r}; give a host and a port below 65536")
    for pattern, problem in _UNUSABLE_HOSTS:
        if (match := re.fullmatch(pattern, host)) and not host.endswith(_LOAD_BALANCER_SUFFIX):
            raise _refused("endpoint", f"is {quotable(host)}: {match.expand(problem)}")
    # A host name that includes a bucket breaks listings. It only draws a warning, because what was
    # stored through that host must stay readable.
    if match := _BUCKET_HOST.fullmatch(host):
        logger.warning("s3_endpoint_cannot_list", host=host, cause=match.expand(_INCLUDES_BUCKET))
    return address


def chosen_regions(address: str, configured: str | None, default: str) -> Regions:
    """Returns the regions in which to look for the bucket.

    A region can come from the name of an AWS host, and from the setting (`configured`, or else
    `default`). If the two differ, the host's region is tried first, because minio rebuilds the
    host's name from the region. If the operator configured the differing region, the result also
    describes that contradiction.
    """
    host_region = _aws_region(address)
    setting_region = default if configured is None else configured
    if not host_region:
        return Regions(first=setting_region)
    if not setting_region or setting_region == host_region:
        return Regions(first=host_region)
    if configured is None:
        return Regions(first=host_region, other=setting_region)
    contradiction = (
        f"s3.region is {quotable(setting_region)}, but the endpoint is in {host_region};"
        " set both to the bucket's region"
    )
    logger.warning("s3_region_contradicts_endpoint", cause=contradiction)
    return Regions(first=host_region, other=setting_region, contradiction=contradiction)


def check_bucket(address: str, *, secure: bool, region: str, bucket: str, key_prefix: str) -> None:
    """Refuses at startup the region, endpoint, bucket or key prefix that no request could use.

    It runs the checks that minio would run in every request, and also refuses S3 Express directory
    buckets.

    Raises:
        InvalidConfigurationError: One of these settings cannot work.
    """
    if not re.fullmatch(r"([a-zA-Z0-9]([\w-]{0,61}[a-zA-Z0-9])?)?", region, re.ASCII):
        raise _refused("region", f"is {quotable(region)!r}; give a name such as eu-central-1")
    try:
        url = BaseURL(f"{'https' if secure else 'http'}://{address}", region)
        url.build(method="GET", region=region, bucket_name=bucket)
    except ValueError as error:
        raise _refused("endpoint", f"cannot be used: {error}; {_AWS_REMEDY}") from None
    if url.is_aws_host and bucket.endswith(_DIRECTORY_BUCKET_SUFFIXES):
        raise _refused("bucket", f"is {quotable(bucket)}: {_NO_DIRECTORY_BUCKETS}")
    try:
        check_bucket_name(bucket, s3_check=url.is_aws_host)
    except ValueError:
        raise _refused(
            "bucket",
            f"is {quotable(bucket)!r}; give the bucket's own name of 3 to 63 letters, digits, dots and"
            " hyphens, not a URL, path, ARN or alias",
        ) from None
    try:
        check_object_name(f"{key_prefix}key")
    except ValueError:
        raise InvalidConfigurationError(
            f"the key prefix {quotable(key_prefix)!r} has a folder named . or ..; remove it",
            metadata={"key": "key_prefix"},
        ) from None


def _host(address: str) -> str:
    """Return the host in lower case; empty if the address is malformed."""
    try:
        url = urlsplit(f"//{address}")
        is_valid = url.port != 0 and not re.search(r"[\s,]", address)
    except ValueError:
        return ""
    return (url.hostname or "") if is_valid else ""


def _aws_region(address: str) -> str | None:
    """Returns the region in the name of an AWS S3 host; None for any other host.

    The region in a load balancer's name says nothing about the store behind it.
    """
    try:
        url = BaseURL(f"https://{address}", None)
    except ValueError:  # `check_bucket` reports this, unless the URL only lacked a region.
        return None
    return url.region if url.is_aws_host else None


def _refused(setting: str, problem: str) -> InvalidConfigurationError:
    return InvalidConfigurationError(f"s3.{setting} {problem}", metadata={"key": f"s3.{setting}"})
