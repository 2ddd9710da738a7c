"""Which WAL files a rebuild has not read."""

from aquifer.metadata.v1.cluster_recovery_service_pb2 import ListReadWalFilesResponse
from aquifer_client.rebuild.late_files import is_late, read_files
from aquifer_core.cluster_metadata.wal import WalFileId


def rebuild(version, floor, *files):
    return ListReadWalFilesResponse(version=version, read_files=read_files(floor, files))


def test_only_a_file_of_the_lost_cluster_that_the_rebuild_would_have_read_is_late():
    read = [WalFileId(6, 2, 1, sequence) for sequence in (10, 11, 13)]
    rebuilds = [rebuild(100, 5, *read, read[0].repeat)]
    late = [WalFileId(6, 2, 1, sequence) for sequence in (9, 12, 14)]
    late += [WalFileId(6, 1, 1, 10), WalFileId(9, 3, 1, 10)]
    others = [*read, read[1].repeat, WalFileId(5, 2, 1, 8), WalFileId(6, 2, 101, 12)]

    assert [file for file in (*late, *others) if is_late(file, rebuilds)] == late
    assert len(rebuilds[0].read_files.runs) == 2


def test_a_repeated_rebuild_counts_only_for_the_epochs_that_it_has_read():
    early, recent = WalFileId(6, 1, 1, 1), WalFileId(8, 1, 1, 2)
    rebuilds = [rebuild(200, 7, recent), rebuild(100, 5)]

    assert (is_late(early, rebuilds), is_late(recent, rebuilds)) == (True, False)
