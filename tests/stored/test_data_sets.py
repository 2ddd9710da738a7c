"""The data sets have every format that their releases wrote, and nothing of the machine that wrote them."""

import gzip
import re

import pytest
from aquifer_core.formats.log_dir.producer_snapshot import decode_snapshot
from aquifer_rpc.client.position_file import POSITION_FILE, read_position
from fixtures.deployment.previous_release import PREVIOUS_COMMIT, PREVIOUS_VERSION
from stored.data_set import DataSet, data_sets
from stored.formats import FORMATS

_MAX_ARCHIVE_BYTES = 1 << 20
_OF_A_MACHINE = re.compile(rb"aquifer-pin-|/(?:tmp|var|home|root|Users|work)/|postgresql://")


@pytest.fixture(scope="module", params=data_sets(), ids=lambda data_set: data_set.version)
def data_set(request):
    return request.param


def test_every_release_has_a_data_set():
    """`make pin-release` adds one."""
    major, minor, _ = map(int, PREVIOUS_VERSION.split("."))
    released = {f"{major}.{number}.0" for number in range(1, minor + 1)}
    assert released <= {each.version for each in data_sets()}
    assert DataSet(PREVIOUS_VERSION).recorded["commit"].startswith(PREVIOUS_COMMIT)


def test_a_data_set_has_the_formats_of_its_release(data_set):
    schema = data_set.recorded["schema"]
    assert f"alembic_version VALUES\n\t('{schema:04}')" in data_set.database
    missing = [
        name
        for name, each in FORMATS.items()
        if each.first_schema <= schema <= each.last_schema and not each.is_in(data_set)
    ]
    assert missing == []


def test_a_data_set_is_small_and_names_no_machine(data_set):
    assert data_set.archive.stat().st_size < _MAX_ARCHIVE_BYTES
    for name, data in data_set.files.items():
        plain = gzip.decompress(data) if name.endswith(".gz") else data
        # The dump has binary columns in hexadecimal.
        columns = [bytes.fromhex(each.decode()) for each in re.findall(rb"'\\x([0-9a-f]+)'", plain)]
        assert not any(map(_OF_A_MACHINE.search, [plain, *columns])), name


def test_producer_snapshots_are_read(data_set):
    """A broker that cannot read one replays its log, so no client would notice."""
    snapshots = [name for name in data_set.disks if re.search(r"/classic-0/\d+\.snapshot$", name)]
    producers = decode_snapshot(data_set.disks[max(snapshots, key=lambda name: name[-29:])])
    # The first five producers have written 20 records each.
    first = sorted((each.last_offset, each.last_sequence) for each in producers)[:5]
    assert first == [(19, 19), (39, 19), (59, 19), (79, 19), (99, 19)]


def test_database_positions_are_read(data_set, tmp_path):
    """A process takes an unreadable file for a missing one, and would not notice a database that went back."""
    files = [data for name, data in data_set.disks.items() if name.endswith(f"/{POSITION_FILE}")]
    assert bool(files) == (data_set.recorded["schema"] >= FORMATS["database position"].first_schema)
    for data in files:
        (tmp_path / POSITION_FILE).write_bytes(data)
        assert str(read_position(tmp_path)) == data.split()[0].decode()
