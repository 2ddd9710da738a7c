"""The survey finds a record's copies by where they are, whatever its topic was when the record was made."""

from types import SimpleNamespace
from uuid import uuid4

import pytest
from aquifer_core.journal.logs import wal_namespace
from simulation.model.ledger import Copy, Log, Medium, Record
from simulation.places import Places


@pytest.mark.parametrize(("folder", "is_copy"), [(wal_namespace("c"), True), ("c", False)])
def test_only_a_coordinated_wal_file_is_a_copy_without_a_placeholder(folder, is_copy):
    record, key = Record(token=b"<t0#1>"), f"wal/{folder}/1/1-2-3"
    log = Log(name="t0", records=[record], topic=SimpleNamespace(topic_id=uuid4()))
    bucket = SimpleNamespace(objects={key: (record.token, 0)})

    survey = Places(SimpleNamespace(bucket=bucket, disks=())).survey(log)

    assert survey[record] == ({Copy(Medium.WAL, key)} if is_copy else set())
