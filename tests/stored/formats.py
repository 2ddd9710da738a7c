"""Every stored format, the first release that wrote it, and how to recognize it without Aquifer's readers."""

import gzip
import json
import re
from collections.abc import Callable
from typing import NamedTuple


class Format(NamedTuple):
    """The data sets from `first_schema` to `last_schema` must have the format."""

    first_schema: int
    is_in: Callable
    last_schema: float = float("inf")


def _matching(files, pattern):
    return [data for name, data in files.items() if re.search(pattern, name)]


def _object(pattern, check=bool):
    return lambda data_set: any(map(check, _matching(data_set.objects, pattern)))


def _file(pattern, check=bool):
    return lambda data_set: any(map(check, _matching(data_set.disks, pattern)))


def _document(pattern, check):
    def parsed(data):
        return json.loads(gzip.decompress(data) if data.startswith(b"\x1f\x8b") else data)

    return _object(pattern, lambda data: check(parsed(data)))


def _manifest(check, topic=""):
    return _document(rf"^{topic}.*\.manifest$", check)


def _version(number):
    return lambda document: document.get("format_version") == number


def _row(table, text=""):
    """A row of a table that has a text in it."""
    pattern = re.compile(
        rf"^INSERT INTO public\.{table} VALUES\n(\t.*\n)*?\t.*{text}", re.MULTILINE
    )
    return lambda data_set: bool(pattern.search(data_set.database))


def _wal_file(namespace, *, is_encrypted):
    def check(data):
        footer = data[-12 - int.from_bytes(data[-12:-8]) : -12]
        is_first_version = data.endswith(b"AQWL") and footer.startswith(b"\0\1")
        return is_first_version and (b"aes-256-kw" in footer) == is_encrypted

    return _object(rf"^wal/v1/{namespace}/", check)


def _has_placeholders(data_set):
    """A leader-based topic's log has records without their values."""
    log = b"".join(_matching(data_set.disks, r"/leader-based-0/\d+\.log$"))
    return bool(log) and b"of leader-based-0" not in log


def _has_stamps(data_set):
    stamps = data_set.user_metadata.values()
    return any(each.get("x-amz-meta-writer") == "aquifer" for each in stamps)


_CLUSTER, _MIRROR, _ID = "^_aquifer/clusters/", "^_aquifer/journal/", r"[\w-]{22}"

FORMATS = {
    "segment manifest 1": Format(5, _manifest(_version(1))),
    "segment manifest 2": Format(5, _manifest(_version(2))),
    "index bundle": Format(5, _object(r"\.indexes$")),
    "encrypted segment": Format(5, _manifest(lambda manifest: manifest.get("encryption"))),
    "log directory": Format(5, _file(r"^broker-\d/classic-0/\d+\.log$")),
    "remote index": Format(5, _file(r"\.remoteLogIndex$")),
    "group offsets": Format(5, _row("group_offset")),
    "stamps": Format(12, _has_stamps),
    "WAL file 1": Format(12, _wal_file(_ID, is_encrypted=False)),
    "encrypted WAL file 1": Format(12, _wal_file(_ID, is_encrypted=True)),
    "placeholders": Format(12, _has_placeholders),
    "transaction index": Format(12, _file(r"\.txnindex$")),
    "cluster manifest 1": Format(12, _document(_CLUSTER, lambda each: each["format"] == 1), 23),
    "store id 1": Format(12, _document(r"^_aquifer/store\.json$", _version(1))),
    "metadata topic": Format(12, _file(r"/__remote_log_metadata-\d/\d+\.log$"), 12),
    "journal": Format(17, _row("journal")),
    "WAL file of coordinated topics": Format(
        17, _wal_file(f"{_ID}-coordinated", is_encrypted=True)
    ),
    "mirror": Format(17, _object(_MIRROR, lambda data: data.startswith(b"\1"))),
    "owner record 1": Format(17, _document("^_aquifer/owners/", _version(1))),
    "database position": Format(17, _file("/database-position$")),
    "producer snapshot": Format(17, _file(r"\.snapshot$", lambda data: len(data) > 10)),
    "merged segment": Format(23, _manifest(lambda each: "rewrite" in json.dumps(each), "merged")),
    "segment manifest 3": Format(23, _manifest(_version(3))),
    "encrypted mirror 1": Format(23, _object(_MIRROR, lambda data: data.startswith(b"AQJM\1"))),
    "places 1": Format(23, _document(r"^_aquifer/places\.json$", _version(1))),
    "hand-over 1": Format(
        37, _document("^_aquifer/conversions/", lambda each: each["format"] == 1)
    ),
    "segment in the trash": Format(37, _object(r"^_aquifer/trash/.*\.own$")),
    "deleted topic": Format(37, _row("deleted_topic")),
    "log of a deleted topic": Format(37, _file("-stray/aquifer-trash$")),
    "segment manifest 4": Format(37, _manifest(_version(4))),
    "shards": Format(37, _object(rf"{_MIRROR}.*/[1-9]-\d+-\d+$")),
    "cluster manifest 2": Format(37, _document(_CLUSTER, lambda each: each["format"] == 2)),
    "link with a sealed login": Format(37, _row("link", "sealed_properties")),
    "hidden topic": Format(
        38, _file("-stray/aquifer-trash$", lambda data: b"high_watermark" in data)
    ),
    "kept start": Format(38, _row("kept_start")),
    "recorded fate": Format(45, _row("kept_start", r"\[\[(\d+, ){4}\d+\]\]', 'trimmed'")),
    "recorded fates in the bucket": Format(45, _object("^_aquifer/kept-starts/")),
    "durable restore": Format(45, _row("trash_request", "'restored'")),
    "durable erasure": Format(45, _row("trash_request", "'', 'trimmed-and-erased'")),
}
