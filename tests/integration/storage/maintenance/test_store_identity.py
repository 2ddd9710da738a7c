"""Storage beside the real metadata service, without a manager: identity, stalled deletions and the sweep."""

import itertools
import json
import re
import shlex
import shutil
import socket
import struct

import builders
import pytest
from aquifer_core.cluster_metadata.recovery import EPOCH_GAP
from aquifer_core.cluster_metadata.store_binding import StoreBinding
from aquifer_core.cluster_metadata.wal import WalFile, WalFileId
from aquifer_core.errors import (
    AquiferError,
    ConcurrentUpdateError,
    ErrorReason,
    InvalidConfigurationError,
    PreconditionError,
    UnavailableError,
)
from aquifer_core.formats.batches.batch_layout import LEADER_EPOCH_POSITION
from aquifer_core.formats.batches.record_batch import iter_headers
from aquifer_core.state import RemoteLogSegmentState
from aquifer_manager.adapters.store_guard import StoreGuard
from aquifer_manager.adapters.wal_catalog import GrpcWalCatalog
from aquifer_metadata.app import running_server
from aquifer_metadata.settings import RemoteLogSettings
from aquifer_rpc.channel import connect
from aquifer_rpc.server.lifecycle import GrpcServer
from aquifer_rpc.settings import GrpcServerSettings
from aquifer_storage.adapters.filesystem import FilesystemObjectStore
from aquifer_storage.adapters.metadata_view import GrpcMetadataView
from aquifer_storage.domain.maintenance.leftover_sweeper import LeftoverSweeper
from aquifer_storage.domain.object_key import ObjectKeys
from aquifer_storage.domain.wal.keys import WalKeys
from contract.remote_storage_manager import copied, joined
from fixtures.faulty_s3 import Fault
from fixtures.metadata.metadata_service import metadata_settings
from fixtures.polling import eventually
from fixtures.storage.linked_storage import linked_services
from psycopg import AsyncConnection


@pytest.fixture
async def services(metadata_server, tmp_path):
    async with linked_services(f"127.0.0.1:{metadata_server.port}", tmp_path) as services:
        yield services


async def assert_refused(services, cause, **settings):
    with pytest.raises(InvalidConfigurationError, match=cause):
        async with services.storage(**settings):
            pass


@pytest.mark.parametrize("wrong", [{"key_prefix": "production/"}, {"folder": "other"}])
@pytest.mark.parametrize(
    ("first", "cause"),
    [({}, "store.json is missing"), ({"endpoints": ""}, "none of the newest segments")],
    ids=["bound", "written without a marker"],
)
async def test_another_bucket_or_prefix_is_refused(services, tmp_path, wrong, first, cause):
    async with services.storage(**first) as storage:
        segment = await services.tier(storage)
    before = services.files()
    await assert_refused(services, cause, **wrong)
    assert services.files() == before
    async with services.storage() as storage:
        await storage.delete_log_segment_data(segment)
    assert services.files() == [
        tmp_path / f"store/_aquifer/{n}.json" for n in ("places", "safeguards", "store")
    ]


async def test_a_trash_is_promised_only_once_storage_has_used_the_metadata_service(
    metadata_dsn, tmp_path
):
    async def promises():
        listed = await services.admin.run("trash", "list")
        text = " ".join(listed.out.split())
        assert "stay in the trash for" in text
        return "Deleted segments do not" not in text

    settings = metadata_settings(metadata_dsn).model_copy(
        update={"remote_log": RemoteLogSettings(undelete_grace_s=60)}
    )
    async with (
        running_server(settings) as server,
        linked_services(f"127.0.0.1:{server.port}", tmp_path) as services,
    ):
        async with services.storage(endpoints="none"):
            assert not await promises()
        async with services.storage() as storage:
            await services.tier(storage)
            assert await promises()
        await assert_refused(services, "deletions skip the trash", endpoints="none")


@pytest.mark.parametrize(
    ("marker", "cause"), [('{"store_id": "other"}', "has id other"), ("{", "restore or delete")]
)
async def test_a_foreign_or_corrupt_marker_is_refused(services, tmp_path, marker, cause):
    async with services.storage():
        pass
    (tmp_path / "store/_aquifer/store.json").write_text(marker)
    await assert_refused(services, cause)


async def test_a_whole_copy_works_and_a_stale_one_is_refused(services, tmp_path):
    async with services.storage() as storage:
        segment = await services.tier(storage)
    # copyfile drops the stamps, as many copying tools do.
    shutil.copytree(tmp_path / "store", tmp_path / "new/p", copy_function=shutil.copyfile)
    async with services.storage(folder="new", key_prefix="p/") as storage:
        assert (
            len(await joined(storage.fetch_log_segment(segment, 0))) == segment.segment_size_bytes
        )
        await storage.delete_log_segment_data(segment)
        assert not list((tmp_path / "new").rglob("*.log"))
        await services.tier(storage)
    await assert_refused(services, "incomplete copy")


async def test_a_copy_without_the_newest_wal_file_is_refused(services, tmp_path, metadata_channel):
    async with services.storage():
        pass
    shutil.copytree(tmp_path / "store", tmp_path / "new")
    file = WalFileId(1, 1, 1, 1)
    pinned = WalFile(id=file, size_bytes=1, partitions=(builders.topic_id_partition("a", 0),))
    await GrpcWalCatalog(metadata_channel).add(pinned)
    await assert_refused(services, f"incomplete copy .*{file}", folder="new")

    (address,) = await GrpcMetadataView(metadata_channel).sample_wal_files()
    path = tmp_path / "new" / WalKeys("").of(address)
    path.parent.mkdir(parents=True)
    path.touch()
    async with services.storage(folder="new"):
        pass


async def test_a_copy_under_the_same_name_must_be_complete(services, tmp_path):
    async with services.storage() as storage:
        await services.tier(storage)
        await services.tier(storage)
    original = (tmp_path / "store").rename(tmp_path / "original")
    shutil.copytree(original, tmp_path / "store")
    next((tmp_path / "store").rglob("*.log")).unlink()
    await assert_refused(services, r"incomplete copy .*\.log")
    shutil.copytree(original, tmp_path / "store", dirs_exist_ok=True)
    async with services.storage():
        pass


async def test_a_bucket_of_the_same_name_at_another_endpoint_must_be_complete(
    services, s3_server, bucket, faulty_s3
):
    """The proxy stands for a replica of the bucket that has kept the times of its objects."""
    keys = {"access_key": s3_server.access_key, "secret_key": s3_server.secret_key}

    def at(endpoint):
        return {"backend": "s3", "s3": {"endpoint": endpoint, "bucket": bucket, **keys}}

    async with services.storage(**at(s3_server.endpoint)) as storage:
        await services.tier(storage)
        absent = await services.tier(storage)
    faulty_s3.fail(fault=Fault(status=404, code="NoSuchKey"), key_part=str(absent.segment_id.id))
    await assert_refused(services, "incomplete copy", **at(faulty_s3.address))
    faulty_s3.heal()
    async with services.storage(**at(faulty_s3.address)):
        pass


@pytest.mark.parametrize("is_upgrade", [False, True])
async def test_a_lost_object_keeps_neither_the_store_nor_its_copy_from_starting(
    services, tmp_path, is_upgrade
):
    async with services.storage() as storage:
        await services.tier(storage)
        await services.tier(storage)
    services.files(".manifest")[0].unlink()
    if is_upgrade:
        (tmp_path / "store/_aquifer/places.json").unlink()
    async with services.storage():
        pass
    shutil.copytree(tmp_path / "store", tmp_path / "new")
    async with services.storage(folder="new"):
        pass


async def test_an_emptied_store_is_refused_until_it_is_adopted(services, tmp_path):
    async with services.storage() as storage:
        await services.tier(storage)
        await services.tier(storage)
    for folder in (tmp_path / "store").glob("orders-*"):
        shutil.rmtree(folder)
    await assert_refused(services, "none of the newest objects")
    await services.admin.json("store", "adopt", f"file://{tmp_path}/store/")
    for _ in range(2):
        async with services.storage():
            pass


async def test_a_store_that_has_moved_past_an_old_database_is_accepted(services):
    async with services.storage() as storage:
        await services.tier(storage)
        await services.tier(storage)
    for file in services.files(".log") + services.files(".manifest"):
        file.rename(file.with_name(f"9{file.name[1:]}"))
    async with services.storage():
        pass


async def test_replicas_get_one_id_for_a_new_store_until_the_binding_changes(metadata_channel):
    view, location = GrpcMetadataView(metadata_channel), "s3://bucket/"
    first = await view.new_store_id(location, None)
    assert await view.new_store_id(location, None) == first
    assert await view.new_store_id("s3://other/", None) != first
    adopted = StoreBinding(store_id="", location=location)
    await view.bind(adopted, None)
    with pytest.raises(ConcurrentUpdateError):
        await view.new_store_id(location, None)
    assert await view.new_store_id(location, adopted) != first


async def test_a_read_only_service_reads_and_changes_nothing(services):
    async with services.storage() as storage:
        segment = await services.tier(storage)
    before = services.files()
    async with services.storage(read_only=True) as storage:
        assert await joined(storage.fetch_log_segment(segment, 0))
        with pytest.raises(PreconditionError, match="read-only"):
            await storage.delete_log_segment_data(segment)
        with pytest.raises(PreconditionError, match="read-only"):
            await services.tier(storage)
    assert services.files() == before


async def test_a_segment_of_apache_kafka_names_its_owner_as_external(services, metadata_channel):
    async with services.storage() as storage:
        await services.tier(storage)
    (manifest,) = services.files(".manifest")
    cluster_id = (await GrpcMetadataView(metadata_channel).owner()).cluster_id
    assert json.loads(manifest.read_text())["owner"] == {"cluster_id": cluster_id, "external": True}


async def test_an_empty_database_adopts_the_id_of_the_store(
    services, metadata_dsn, metadata_channel
):
    view = GrpcMetadataView(metadata_channel)
    async with services.storage():
        before = await eventually(view.binding)
        async with await AsyncConnection.connect(metadata_dsn) as connection:
            await connection.execute("DELETE FROM remote_store")
        assert await eventually(view.binding) == before


async def test_a_running_service_stops_writing_until_the_store_is_adopted(services, tmp_path):
    async with services.storage() as storage:
        segment = await services.tier(storage)
        (tmp_path / "store/_aquifer/store.json").unlink()

        async def is_refused():
            try:
                await storage.delete_log_segment_data(builders.segment().metadata)
            except PreconditionError as error:
                return error.reason is ErrorReason.STORE_MISMATCH
            return False

        async def is_accepted():
            return not await is_refused()

        await eventually(is_refused)
        before = services.files()
        with pytest.raises(PreconditionError):
            await storage.delete_log_segment_data(segment)
        with pytest.raises(PreconditionError):
            await services.tier(storage)
        assert services.files() == before
        location = f"file://{tmp_path}/store/"
        status = await services.admin.run("status", "--json")
        assert any(location in (each["error"] or "") for each in status.document["services"])
        adopted = await services.admin.json("store", "adopt", location.rstrip("/"))
        assert adopted["location"] == location
        await eventually(is_accepted)
    await assert_refused(services, "is missing", folder="other")


async def test_adopting_the_store_of_a_service_that_cannot_start_and_undoing_it(
    services, tmp_path, metadata_channel
):
    view, other = GrpcMetadataView(metadata_channel), f"file://{tmp_path}/other/"
    async with services.storage():
        before = await view.binding()
        refused = await services.admin.run("store", "adopt", other)
        assert (refused.code, await view.binding()) == (1, before)
        assert before.location in refused.err
    await assert_refused(services, f"aquifer store adopt {other}", folder="other")
    adopted = await services.admin.run("store", "adopt", other)
    (undo,) = re.findall(r"`aquifer (store adopt [^`]+)`", adopted.out)
    async with services.storage(folder="other"):
        undone = await services.admin.json(*shlex.split(undo))
        assert list(undone["storage_locations"].values()) == [other]
    async with services.storage():
        assert await view.binding() == before


async def test_status_detects_the_wrong_store_of_an_unlinked_service(services):
    async with services.storage(endpoints="") as storage:
        await services.tier(storage)
    async with services.storage(endpoints="", key_prefix="production/"):
        status = await services.admin.run("status", "--json")
    assert f"storage at {services.admin.storage}" in status.document["down"]


@pytest.mark.parametrize("wrong", [{"key_prefix": "production/"}, {"folder": "other"}])
async def test_the_manager_refuses_the_wrong_store_of_an_unlinked_service(
    services, metadata_channel, wrong
):
    async def require():
        channel = connect(services.admin.storage)
        try:
            await StoreGuard(metadata_channel, channel).require()
        finally:
            await channel.close()

    async with services.storage(endpoints="") as storage:
        await require()
        await services.tier(storage)
        await require()
    async with services.storage(endpoints="", **wrong):
        with pytest.raises(PreconditionError, match="nothing is copied or deleted"):
            await require()


async def test_an_unverified_service_reads_but_does_not_delete(services):
    async with services.storage() as storage:
        segment = await services.tier(storage)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        async with services.storage(endpoints=f"127.0.0.1:{closed.getsockname()[1]}") as storage:
            with pytest.raises(UnavailableError):
                await storage.delete_log_segment_data(segment)
            assert await joined(storage.fetch_log_segment(segment, 0))


async def test_a_server_that_is_no_metadata_service_verifies_no_store(services):
    async with (
        GrpcServer(GrpcServerSettings(drain_grace_s=0), name="other") as other,
        services.storage(endpoints=f"127.0.0.1:{other.port}") as storage,
    ):
        with pytest.raises(AquiferError, match="UNIMPLEMENTED"):
            await services.tier(storage)
    assert not services.files(".log")


async def test_deletions_that_kafka_gave_up_are_finished(services):
    async with services.storage() as storage:
        kept, deleted = await services.tier(storage), await services.tier(storage)
    foreign = builders.segment().metadata
    await services.metadata.add_remote_log_segment_metadata(foreign)
    for segment in (foreign, deleted):
        await services.move(segment, RemoteLogSegmentState.DELETE_SEGMENT_STARTED)

    async def state(segment):
        return (await services.metadata.segment_history(segment.segment_id))[-1].to_state

    async def is_finished():
        return await state(deleted) is RemoteLogSegmentState.DELETE_SEGMENT_FINISHED

    async with services.storage(stalled_after_s=0.001):
        await eventually(is_finished)
    assert [file.stem[-22:] for file in services.files(".log")] == [str(kept.segment_id.id)]
    assert await state(foreign) is RemoteLogSegmentState.DELETE_SEGMENT_STARTED


async def test_the_sweep_keeps_data_without_a_manifest_that_may_be_the_only_copy(
    services, metadata_channel, tmp_path
):
    async with services.storage() as storage:
        live = await services.tier(storage)
        where = live.topic_id_partition
        await copied(storage, builders.segment(partition=where, start_offset=live.start_offset))
        later = builders.segment(partition=where, start_offset=live.end_offset + 1)
        kept = [live, await copied(storage, later), await copied(storage, builders.segment())]
    for manifest in services.files(".manifest"):
        manifest.unlink()
    store, view = FilesystemObjectStore(tmp_path / "store"), GrpcMetadataView(metadata_channel)
    await LeftoverSweeper(store, store, ObjectKeys(), older_than_s=-60, metadata=view).sweep()
    await store.close()
    logs = {tmp_path / "store" / ObjectKeys().of(each).log for each in kept}
    assert set(services.files(".log")) == logs


async def test_the_sweep_keeps_data_whose_offsets_a_rebuild_has_given_again(
    services, metadata_channel, tmp_path
):
    async with services.storage() as storage:
        late = await copied(storage, builders.segment())
        services.files(".manifest")[0].unlink()
        newer = builders.segment(partition=late.topic_id_partition, leader_epoch=EPOCH_GAP)
        await services.metadata.add_remote_log_segment_metadata(newer.metadata)
        await services.move(
            await copied(storage, newer), RemoteLogSegmentState.COPY_SEGMENT_FINISHED
        )
    store, view = FilesystemObjectStore(tmp_path / "store"), GrpcMetadataView(metadata_channel)
    await LeftoverSweeper(store, store, ObjectKeys(), older_than_s=-60, metadata=view).sweep()
    await store.close()
    assert tmp_path / "store" / ObjectKeys().of(late).log in services.files(".log")


async def test_only_superseded_data_of_a_partition_is_deleted_at_any_age(services, tmp_path):
    """It may hold values that compaction has erased."""
    root, state = tmp_path / "store", RemoteLogSegmentState
    async with services.storage() as storage:
        live = await services.tier(storage)
        where = live.topic_id_partition

        async def stored(*states, start_offset=live.start_offset, partition=where):
            segment = builders.segment(partition=partition, start_offset=start_offset)
            if states:
                await services.metadata.add_remote_log_segment_metadata(segment.metadata)
            copy = await copied(storage, segment)
            for each in states[1:]:
                await services.move(copy, each)
            return copy

        started, deleting = state.COPY_SEGMENT_STARTED, state.DELETE_SEGMENT_STARTED
        superseded = [
            await stored(),
            await stored(started, deleting, state.DELETE_SEGMENT_FINISHED),
        ]
        elsewhere = (await services.tier(storage)).topic_id_partition
        assert elsewhere != where
        kept = [
            live,
            await stored(started),
            await stored(start_offset=live.end_offset + 1),
            await stored(partition=elsewhere),
        ]
        for segment in (*superseded, *kept):
            (root / ObjectKeys().of(segment).manifest).unlink()
        await stored()  # Only a scrub deletes a segment that has its manifest.
        (root / ObjectKeys().of(builders.segment(partition=where).metadata).log).write_bytes(
            b"of another program"
        )
        before = set(services.files(".log"))

        await storage.delete_remains(where)
        assert set(services.files(".log")) == before
        for _ in range(2):
            await storage.delete_remains(where, superseded=True)
            gone = before - set(services.files(".log"))
            assert gone == {root / ObjectKeys().of(each).log for each in superseded}


@pytest.mark.wide
async def test_a_locked_object_holds_up_no_other_superseded_data(services, tmp_path, monkeypatch):
    delete = FilesystemObjectStore.delete

    async def delete_unless_locked(store, keys):
        if any(key.endswith(locked.name) for key in keys):
            raise PreconditionError("the object is locked")
        await delete(store, keys)

    async with services.storage() as storage:
        where = (await services.tier(storage)).topic_id_partition
        (live,) = services.files(".log")
        for _ in range(3):
            stray = await copied(storage, builders.segment(partition=where))
            (tmp_path / "store" / ObjectKeys().of(stray).manifest).unlink()
        locked = min(set(services.files(".log")) - {live})
        monkeypatch.setattr(FilesystemObjectStore, "delete", delete_unless_locked)
        with pytest.raises(PreconditionError, match="the object is locked"):
            await storage.delete_remains(where, superseded=True)
    assert set(services.files(".log")) == {live, locked}


async def stray_beside_a_live_segment(services, storage, store, live_bytes, epochs):
    """Returns the key of 20,000 bytes of batches without a manifest, and their partition.

    Without an epoch, they cannot be read.
    """
    live_epoch, stray_epoch = epochs
    live = builders.segment(size_bytes=live_bytes, leader_epoch=live_epoch)
    await services.metadata.add_remote_log_segment_metadata(live.metadata)
    await services.move(await copied(storage, live), RemoteLogSegmentState.COPY_SEGMENT_FINISHED)
    data = bytearray(builders.log_bytes(20_000, start_offset=live.metadata.start_offset))
    for _, position, _ in list(iter_headers(memoryview(bytes(data)))):
        struct.pack_into(">i", data, position + LEADER_EPOCH_POSITION, stray_epoch or 0)
    where = live.metadata.topic_id_partition
    key = ObjectKeys().of(builders.segment(partition=where).metadata).log
    await store.put(key, bytes(data) if stray_epoch else bytes(len(data)))
    return key, where


async def test_data_without_a_manifest_goes_only_if_the_log_has_its_last_batch(
    services, metadata_channel, tmp_path
):
    """A lost region can leave a compacted segment's data beside the first of its inputs."""
    cases = {
        "it reaches beyond the log": (10_000, (3, 3), True),
        "a rebuild has given its offsets again": (20_000, (EPOCH_GAP, 3), True),
        "a second rebuild has": (20_000, (2 * EPOCH_GAP, EPOCH_GAP), True),
        "the same records after a rebuild": (20_000, (EPOCH_GAP, EPOCH_GAP), False),
        "its end cannot be read": (20_000, (3, None), True),
    }
    store, view = FilesystemObjectStore(tmp_path / "store"), GrpcMetadataView(metadata_channel)
    daily = LeftoverSweeper(store, store, ObjectKeys(), older_than_s=-60, metadata=view)
    async with services.storage() as storage:
        for (name, case), is_daily in itertools.product(cases.items(), (True, False)):
            *layout, is_kept = case
            key, where = await stray_beside_a_live_segment(services, storage, store, *layout)
            await (daily.sweep() if is_daily else storage.delete_remains(where, superseded=True))
            assert (tmp_path / "store" / key).exists() == is_kept, (name, is_daily)
    await store.close()
