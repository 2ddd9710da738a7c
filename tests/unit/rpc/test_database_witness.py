"""The database position on a caller's disk."""

import threading

import pytest
from aquifer_core.cluster_metadata.database_position import DatabasePosition, cluster_digest
from aquifer_rpc.client import witness as module
from aquifer_rpc.client.position_file import POSITION_FILE, read_position, write_position
from aquifer_rpc.client.witness import DatabaseWitness
from fixtures.polling import eventually


def position(number):
    return DatabasePosition(number=number, writer="a" * 16, cluster=cluster_digest("any text"))


async def test_the_newest_position_is_on_disk_when_the_response_is_returned(tmp_path):
    async with DatabaseWitness([tmp_path]) as witness:
        assert witness.headers() == ()
        for text in (str(position(20)), str(position(9)), "", "9" * 52):
            await witness.observe(text)
            assert read_position(tmp_path) == witness.position == position(20)


async def test_the_newest_of_several_disks_counts(tmp_path):
    older, newer, unmounted, failed = disks = [tmp_path / name for name in "abcd"]
    for each in (older, newer, unmounted):
        each.mkdir()
    failed.touch()
    for each, number in ((older, 5), (newer, 7)):
        (each / "in-use").touch()
        write_position(each, position(number))
    async with DatabaseWitness(disks, only_beside="in-use") as witness:
        assert witness.position == position(7)
        await witness.observe(str(position(8)))
    assert list(map(read_position, disks)) == [position(8), position(8), None, None]


@pytest.mark.parametrize(
    "damage",
    [lambda line: b"", lambda line: line[:30], lambda line: line.replace(b"005-", b"905-")],
)
def test_a_damaged_file_proves_nothing(tmp_path, damage):
    write_position(tmp_path, position(5))
    file = tmp_path / POSITION_FILE
    file.write_bytes(damage(file.read_bytes()))
    assert read_position(tmp_path) is None


async def test_a_hanging_disk_does_not_stop_calls_and_catches_up(tmp_path, monkeypatch):
    released = threading.Event()

    def hanging(*arguments):
        assert released.wait(60)
        write_position(*arguments)

    monkeypatch.setattr(module, "write_position", hanging)
    async with DatabaseWitness([tmp_path]) as witness:
        for number in (1, 2, 3):
            await witness.observe(str(position(number)))
        assert read_position(tmp_path) is None
        released.set()
        await eventually(lambda: read_position(tmp_path) == position(3))
