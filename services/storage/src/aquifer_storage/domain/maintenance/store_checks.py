"""The individual object store compatibility checks.

Each check returns a sentence that says what it found, or raises `CheckFailedError`. `_expect`
raises that error with the given message if its condition is false. `context.key(name)` is a key in
the check's own folder, which is cleaned up afterwards.
"""

import asyncio
import hashlib
import os
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Final

from aquifer_core.errors import RemoteResourceNotFoundError

from aquifer_storage.domain.maintenance.cost_checks import COST_CHECKS
from aquifer_storage.domain.maintenance.store_check import (
    Check,
    CheckContext,
    CheckFailedError,
    UnverifiedError,
)
from aquifer_storage.domain.object_key import ObjectKeys, may_begin_key
from aquifer_storage.domain.ports import PagedStore, Written
from aquifer_storage.domain.write.upload_claims import UploadClaims

_MIB: Final = 1 << 20
_PART_BYTES: Final = 5 * _MIB
_RACERS: Final = 8
_LISTED: Final = 12
_PAGE_OBJECTS: Final = 5
_LONGEST_FOLDER: Final = f"{'t' * 249}-{'i' * 22}/"
"""A topic's folder: its name and its id."""
_AGE_ERROR_MS: Final = 5 * 60_000
_SKEW_NOTED_MS: Final = 5_000
_SKEW_REFUSED_MS: Final = 15 * 60_000


def _expect(condition: bool, otherwise: str) -> None:
    if not condition:
        raise CheckFailedError(otherwise)


async def _keys_below(context: CheckContext, prefix: str) -> list[str]:
    return [info.key async for info in context.objects.list_objects(prefix)]


async def _consistency(context: CheckContext) -> str:
    """Checks that writes, overwrites and deletions show at once in reads and in listings."""
    objects = context.objects
    for number in range(5):
        key = context.key(f"o{number}")
        _expect(await objects.size_bytes(key) is None, f"{key} exists before it was written")
        for version in (b"one", b"three"):
            await objects.put(key, version)
            found = await objects.get(key)
            _expect(found == version, f"wrote {version!r} and read {found!r}")
            _expect(await objects.size_bytes(key) == len(version), "the reported size is stale")
        listed = await _keys_below(context, key)
        _expect(listed == [key], f"a written object is not listed immediately: {listed}")
        await objects.delete([key])
        _expect(await objects.size_bytes(key) is None, "a deleted object still exists")
        listed = await _keys_below(context, key)
        _expect(not listed, f"a deleted object is still listed: {listed}")
    return "writes, overwrites and deletions are visible immediately, including in listings"


async def _ranged_reads(context: CheckContext) -> str:
    """Checks single and adjacent byte ranges, including ranges that pass the object's end."""
    key, data = context.key("o"), os.urandom(_MIB)
    await context.objects.put(key, data)
    for start, length in ((0, 1), (5, 1000), (_MIB - 1, 1), (123_456, 345_678)):
        found = await context.objects.get(key, start, length)
        _expect(
            found == data[start : start + length],
            f"bytes {start} to {start + length - 1} differ from what was written",
        )
    found = await context.objects.get(key, _MIB - 10, 100)
    _expect(found == data[-10:], f"a range past the end returned {len(found)} bytes instead of 10")
    _expect(
        await context.objects.get(key, _MIB, 10) == b"",
        "a range starting after the end returned data",
    )
    pieces = [piece async for piece in context.objects.read(key, 7, [100, 200, 300])]
    _expect(
        [len(piece) for piece in pieces] == [100, 200, 300],
        "a body was returned in unexpected sizes",
    )
    _expect(b"".join(pieces) == data[7:607], "adjacent ranges differ from what was written")
    pieces = [piece async for piece in context.objects.read(key, _MIB - 10, [5, 100])]
    _expect(
        pieces == [data[-10:-5], data[-5:]], "adjacent ranges are not truncated at the object's end"
    )
    return "ranges are exact and truncated at the end of the object"


async def _checksums(context: CheckContext) -> str:
    """Bodies of several sizes round-trip with the same digest."""
    for size in (0, 1, 4095, 65_537, 3 * _MIB + 1):
        key, data = context.key(f"o{size}"), os.urandom(size)
        await context.objects.put(key, data)
        found = await context.objects.get(key)
        _expect(
            hashlib.sha256(found).digest() == hashlib.sha256(data).digest(),
            f"wrote {size} bytes and read back {len(found)} different bytes",
        )
    return "bodies of 0 bytes to 3 MiB read back with the same SHA-256"


async def _lifecycle(context: CheckContext) -> str:
    """Checks that no lifecycle rule of the bucket expires or archives Aquifer's objects.

    A rule applies only to the keys that begin with the rule's prefix. With the key prefix "prod/",
    a rule for "pro" matches all of Aquifer's objects, and a rule for "prod/wal/" matches some.
    """
    # A new object's headers can reveal a rule that the credentials may not read.
    key = context.key("o")
    await context.objects.put(key, b"1")
    rules = await context.tested.lifecycle_rules(key)
    if rules is None:
        raise UnverifiedError(
            "the back end or its credentials cannot read the lifecycle rules;"
            " make sure that none expires or archives current objects"
        )
    key_prefix = context.key_prefix

    def matches_our_keys(rule_prefix: str) -> bool:
        if key_prefix.startswith(rule_prefix):
            return True
        is_below_key_prefix = rule_prefix.startswith(key_prefix)
        return is_below_key_prefix and may_begin_key(rule_prefix.removeprefix(key_prefix))

    harmful_rules = dict.fromkeys(
        rule.description for rule in rules if matches_our_keys(rule.prefix)
    )
    _expect(
        not harmful_rules,
        f"{', and '.join(harmful_rules)}, so records would be lost; remove the rule, or limit it to other prefixes",
    )
    return "no lifecycle rule expires or archives Aquifer's objects"


async def _create(context: CheckContext) -> str:
    """Checks the create-if-absent write that segments, WAL files and manifests use.

    This check has one writer. `_conditional_put` checks that only one of several succeeds.
    """
    key = context.key("o")
    written = await context.objects.create(key, b"new", sha256=hashlib.sha256(b"new").hexdigest())
    _expect(bool(written), "a new object is refused as existing")
    _expect(await context.objects.get(key) == b"new", "a new object differs from what was written")
    await context.objects.delete([key])
    _expect(
        bool(await context.objects.create(key, b"again")), "a deleted object is refused as existing"
    )
    return "new objects can be written"


async def _replace(context: CheckContext) -> str:
    """Checks that a single writer can replace an object. `_conditional_replace` checks what happens in a race."""
    key = context.key("o")
    await context.objects.put(key, b"first")
    for found, data in ((b"first", b"second"), (b"second", b"third")):
        _expect(
            bool(await context.objects.replace(key, data, found=found)),
            "replacing an unchanged object is refused",
        )
        _expect(await context.objects.get(key) == data, "a replaced object kept its content")
    return "an unchanged object can be replaced"


async def _large_bodies(context: CheckContext) -> str:
    """Checks the largest request that a copy sends, because proxies often limit request sizes."""
    key, size_bytes = context.key("o"), context.largest_body_bytes
    await context.objects.create(key, bytes(size_bytes))
    found_bytes = await context.objects.size_bytes(key)
    await context.objects.delete([key])
    _expect(found_bytes == size_bytes, f"wrote {size_bytes} bytes and found {found_bytes}")
    return f"a request of {size_bytes / _MIB:.0f} MiB is accepted"


async def _long_keys(context: CheckContext) -> str:
    """Checks that a segment's key works for a topic with the longest legal name."""
    folder = context.key(_LONGEST_FOLDER)
    key = f"{folder}0/{0:020}-{'s' * 22}.manifest"
    await context.objects.put(key, b"long")
    _expect(await context.objects.get(key) == b"long", "a long key is read incorrectly")
    listed = await _keys_below(context, folder)
    _expect(listed == [key], "a long key is listed incorrectly")
    return "the keys of the longest topic name fit"


async def _damaged_bodies(context: CheckContext) -> str:
    """Checks that the store refuses an upload whose checksum is wrong.

    That matters because brokers delete their local segment once it is stored.
    """
    # A correct write comes first, from which the adapter learns which checksum the store supports.
    await context.objects.put(context.key("o"), b"sound")
    _expect(
        await context.tested.refuses_damage(context.key("damaged")),
        "a body that does not match its checksum is stored",
    )
    return "a body that does not match its checksum is refused"


async def _missing_objects(context: CheckContext) -> str:
    """Checks that a missing object is reported as not found.

    A 403 in its place could not be told from missing permissions.
    """
    key = context.key("nothing")
    _expect(
        await context.objects.size_bytes(key) is None, "an object that was never written exists"
    )
    try:
        await context.objects.get(key, 5, 10)
    except RemoteResourceNotFoundError:
        return "a missing object is reported as not found"
    raise CheckFailedError("an object that was never written can be read")


async def _multipart(context: CheckContext) -> str:
    """Checks that parts uploaded concurrently, last first, appear at once as one correct object."""
    key = context.key("o")
    parts = [os.urandom(_PART_BYTES), os.urandom(_PART_BYTES), os.urandom(1)]
    upload = await context.objects.start_upload(key, _PART_BYTES)
    try:
        async with asyncio.TaskGroup() as group:
            for number, part in reversed(list(enumerate(parts, start=1))):
                group.create_task(upload.put_part(number, part))
        _expect(
            await context.objects.size_bytes(key) is None,
            "parts are visible before the upload completes",
        )
        # If a response was lost, the retried completion finds its own object and returns False.
        is_made = await upload.complete() or await context.objects.size_bytes(key) is not None
        _expect(is_made, "a new upload is refused as existing")
    except BaseException:
        await upload.abort()
        raise
    _expect(await context.objects.get(key) == b"".join(parts), "parts were assembled incorrectly")
    _expect(
        await context.objects.get(key, _PART_BYTES - 5, 10) == parts[0][-5:] + parts[1][:5],
        "a range across two parts differs from what was written",
    )
    return "parts upload concurrently in any order and appear atomically"


async def _multipart_abort(context: CheckContext) -> str:
    key = context.key("o")
    upload = await context.objects.start_upload(key, _PART_BYTES)
    await upload.put_part(1, bytes(_PART_BYTES))
    await upload.abort()
    await upload.abort()
    _expect(await context.objects.size_bytes(key) is None, "an aborted upload left an object")
    return "aborting an upload works and is idempotent"


async def _upload_listing(context: CheckContext) -> str:
    """Checks that unfinished multipart uploads can be listed, which `abort_uploads` needs."""
    key = context.key("o")
    upload = await context.objects.start_upload(key, _PART_BYTES)
    try:
        found = await context.objects.abort_uploads(key)
    finally:
        await upload.abort()
    _expect(found > 0, "0 unfinished uploads were found instead of 1")
    return "unfinished uploads are listed"


async def _unclaimed_uploads(context: CheckContext) -> str:
    """Checks that every unfinished upload of a segment's log has a claim.

    A claim is an object that proves that Aquifer started the upload. Only claimed uploads are
    swept.
    """
    keys, claims = ObjectKeys(context.key_prefix), UploadClaims(context.objects, context.key_prefix)
    async for key in context.tested.upload_keys(keys.prefix):
        _expect(
            not keys.is_log(key) or await claims.is_claimed(key),
            f"there is no proof that Aquifer started the incomplete upload of {key}",
        )
    return "no incomplete segment upload of unknown origin is listed"


async def _stamps(context: CheckContext) -> str:
    """Checks that each kind of write keeps the stamp: metadata that marks an object as Aquifer's."""
    await context.objects.put(context.key("put"), b"stamped")
    await context.objects.create(context.key("create"), b"stamped")
    upload = await context.objects.start_upload(context.key("multipart"), _PART_BYTES)
    try:
        await upload.put_part(1, b"stamped")
        await upload.complete()
    except BaseException:
        await upload.abort()
        raise
    for write in ("put", "create", "multipart"):
        _expect(
            bool(await context.objects.is_stamped(context.key(write))),
            f"the store drops user metadata or extended attributes ({write})",
        )
    return "objects keep the stamp that identifies them as Aquifer's"


async def _expect_one_winner(
    context: CheckContext,
    key: str,
    write: Callable[[bytes], Coroutine[None, None, Written]],
    otherwise: str,
) -> None:
    """Races several writes of one key, and checks that exactly one succeeds and is kept."""
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(write(str(number).encode())) for number in range(_RACERS)]
    won = [bool(task.result()) for task in tasks]
    _expect(sum(won) == 1, f"{sum(won)} of {_RACERS} {otherwise}")
    found = await context.objects.get(key)
    _expect(found == str(won.index(True)).encode(), "the loser's object was kept")


async def _conditional_put(context: CheckContext) -> str:
    key = context.key("o")
    write = partial(context.objects.create, key)
    await _expect_one_winner(context, key, write, "exclusive writers succeeded")
    _expect(not await context.objects.create(key, b"late"), "an object was replaced")
    return "exactly one of several writers creates an object"


async def _conditional_upload(context: CheckContext) -> str:
    """Checks that a multipart upload does not replace an object that was written meanwhile."""
    key = context.key("o")
    upload = await context.objects.start_upload(key, _PART_BYTES)
    try:
        await upload.put_part(1, b"late")
        await context.objects.put(key, b"first")
        _expect(not await upload.complete(), "an object was replaced by a multipart upload")
    finally:
        await upload.abort()
    _expect(await context.objects.get(key) == b"first", "the object's content changed")
    return "a multipart upload does not replace an object"


async def _conditional_replace(context: CheckContext) -> str:
    key = context.key("o")
    await context.objects.put(key, b"first")
    write = partial(context.objects.replace, key, found=b"first")
    await _expect_one_winner(context, key, write, "writers replaced the same object")
    return "exactly one of several writers replaces what they have read"


async def _listing(context: CheckContext) -> str:
    """Checks a listing's completeness, order, sizes, prefix filter and paging."""
    keys = sorted(context.key(f"{number % 3}/{number:02}.log") for number in range(_LISTED))
    for number, key in enumerate(keys):
        await context.objects.put(key, bytes(number))
    listed = [
        (info.key, info.size_bytes) async for info in context.objects.list_objects(context.folder)
    ]
    _expect([key for key, _ in listed] == keys, "keys are missing or out of order")
    _expect([size for _, size in listed] == list(range(_LISTED)), "sizes in the listing are wrong")
    in_subfolder = await _keys_below(context, context.key("1/"))
    _expect(
        in_subfolder == [key for key in keys if "/1/" in key],
        "a prefix does not narrow the listing",
    )
    # This prefix matches all of that subfolder's keys but the last, "1/10.log".
    with_name_prefix = await _keys_below(context, context.key("1/0"))
    _expect(
        with_name_prefix == in_subfolder[:-1],
        "a prefix that ends within a name does not narrow the listing",
    )
    if isinstance(context.tested, PagedStore):
        paged = [
            info.key async for info in context.tested.list_in_pages(context.folder, _PAGE_OBJECTS)
        ]
        _expect(paged == keys, "a listing of several pages skips or repeats keys")
    return "listings are complete, sorted by key and include sizes"


async def _object_ages(context: CheckContext) -> str:
    """Checks that a new object's listed time matches the store's clock, as sweeps assume."""
    await context.objects.put(context.key("o"), b"new")
    times_ms = [info.modified_ms async for info in context.objects.list_objects(context.folder)]
    _expect(bool(times_ms), "a written object is not listed")
    age_ms = (await context.tested.store_time_ms() or context.clock.now_ms()) - times_ms[0]
    _expect(age_ms <= _AGE_ERROR_MS, f"a new object is listed as {age_ms // 60_000} min old")
    _expect(age_ms >= -_AGE_ERROR_MS, "a new object is listed without a time, or in the future")
    return "listings say when an object was written"


async def _deletion(context: CheckContext) -> str:
    """Checks that a deletion removes only the named objects, and ignores those that are missing."""
    keys = [context.key(name) for name in ("a", "b", "c")]
    for key in keys:
        await context.objects.put(key, b"1")
    await context.objects.delete([keys[0], keys[1]])
    await context.objects.delete([keys[0], context.key("never")])
    left = await _keys_below(context, context.folder)
    _expect(left == [keys[2]], f"{len(left)} objects are left instead of 1")
    # Every deletion of a segment ends by aborting its uploads. A store need not implement that
    # request, but must not forbid it.
    await context.objects.abort_uploads(keys[0])
    return "deleting single objects works and is idempotent"


async def _clock(context: CheckContext) -> str:
    """Checks the skew between the store's clock and this process's clock.

    The store's time is compared with the local time halfway through the request. A skew above
    `_SKEW_NOTED_MS` fails the check. From `_SKEW_REFUSED_MS`, the message also says that the store
    rejects requests.
    """
    before_ms = context.clock.now_ms()
    store_ms = await context.tested.store_time_ms()
    after_ms = context.clock.now_ms()
    _expect(store_ms is not None, "the store does not report its time")
    skew_ms = (store_ms or 0) - (before_ms + after_ms) // 2
    text = (
        f"the store's clock is {abs(skew_ms) / 1000:.1f} s {'ahead' if skew_ms > 0 else 'behind'}"
    )
    if abs(skew_ms) >= _SKEW_REFUSED_MS:
        raise CheckFailedError(f"{text}; signatures are rejected at 15 min of skew")
    _expect(abs(skew_ms) <= _SKEW_NOTED_MS, text)
    return text


STORE_CHECKS: Final = (
    Check(name="consistency", run=_consistency),
    Check(name="ranged-reads", run=_ranged_reads),
    Check(name="checksums", run=_checksums),
    Check(name="create", run=_create, on_failure="no segment or WAL file can be written"),
    Check(
        name="replace",
        run=_replace,
        on_failure="encryption keys cannot be rotated, and a recovery cannot take over the cluster",
    ),
    Check(
        name="large-bodies",
        run=_large_bodies,
        on_failure="if the store or its proxy limits request sizes, raise that limit or lower"
        " AQUIFER_STORAGE_COPYING__SINGLE_PUT_MAX_BYTES and AQUIFER_STORAGE_COPYING__PART_SIZE_BYTES",
        deadlines=4,
    ),
    Check(name="long-keys", run=_long_keys, without="topics with very long names cannot be stored"),
    Check(
        name="damaged-bodies",
        run=_damaged_bodies,
        without="corruption in transit is detected when a segment is verified or read, not when it is copied",
    ),
    Check(
        name="missing-objects",
        run=_missing_objects,
        on_failure="copies need to tell a missing object from a forbidden one: let the credentials list the bucket",
    ),
    Check(name="multipart", run=_multipart),
    Check(name="multipart-abort", run=_multipart_abort),
    Check(
        name="upload-listing",
        run=_upload_listing,
        without="uploads of crashed processes are not cleaned up: add a lifecycle rule to the bucket",
    ),
    Check(
        name="upload-ownership",
        run=_unclaimed_uploads,
        without="such uploads are not swept: abort them yourself, or give the bucket a life-cycle rule",
    ),
    Check(
        name="stamps",
        run=_stamps,
        without="objects left by a crash during a copy are logged, but not deleted",
    ),
    Check(
        name="conditional-put",
        run=_conditional_put,
        without="only the metadata service prevents concurrent copies of one segment",
    ),
    Check(
        name="conditional-upload",
        run=_conditional_upload,
        without="same as missing conditional-put, for multipart uploads",
    ),
    Check(
        name="conditional-replace",
        run=_conditional_replace,
        without=(
            "rewrapping during a deletion may leave a manifest without its log, which a scrub "
            "finds, and simultaneous recoveries may both take over the cluster"
        ),
    ),
    Check(name="listing", run=_listing),
    Check(
        name="object-ages",
        run=_object_ages,
        without="what failed copies leave behind is swept too early or never",
    ),
    Check(
        name="deletion",
        run=_deletion,
        on_failure=(
            "deleting a segment cannot finish: let the credentials delete objects and, on S3, "
            "list multipart uploads"
        ),
    ),
    Check(name="lifecycle", run=_lifecycle),
    *COST_CHECKS,
    Check(
        name="clock",
        run=_clock,
        without="signatures are rejected at 15 min of skew, and upload ages are misjudged",
    ),
)
