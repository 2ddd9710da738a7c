"""A link between two clusters of broker nodes, from its creation to its deletion."""

import gzip

import psycopg
import pytest
from aquifer_core.errors import AquiferError
from confluent_kafka.admin import NewPartitions
from fixtures.broker.logs import client_batch
from fixtures.clients.kafka_clients import consume, in_thread
from fixtures.clients.kafka_security import client_properties, password_of, secure_properties
from fixtures.clients.wire_transactions import WireProducer, read_committed
from fixtures.metadata.cluster_calls import register
from fixtures.polling import eventually
from fixtures.stack.console import running_console
from fixtures.stack.read_replica import EARLIEST
from kio.schema.errors import ErrorCode

PROMOTE = "aquifer link promote old"
ON_WORD = f"{PROMOTE} --clients-stopped"


async def transactional(pair):
    producer = WireProducer(pair.theirs().port, "writer")
    assert await producer.init() is ErrorCode.none
    return producer


async def listed(pair, what, bootstrap):
    outcome = await pair.target.run(f"aquifer {what} list --bootstrap {bootstrap} --json")
    return outcome.document[what]


@pytest.mark.wide
async def test_records_and_groups_move_with_their_offsets(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await pair.create(retention_ms="-1")
    await pair.create("u")
    await pair.create("other")
    await pair.write(b"0", b"1")
    producer = await transactional(pair)
    for value, commit in ((b"aborted", False), (b"4", True)):
        await producer.send("t", value)
        await producer.end(commit=commit)
    await pair.theirs().commit("billing", 1, leader_epoch=0)
    await pair.link("--topics t|u")
    await pair.until_copied(6)

    for isolation in (0, 1):
        sides = [await side.batches(range(6), isolation) for side in (pair.theirs(), pair.ours())]
        assert [bytes(batch.data) for batch in sides[1]] == [
            bytes(batch.data) for batch in sides[0]
        ]
    refused = await (await pair.ours().leader()).produce(None, "t", client_batch())
    assert refused.error_code is ErrorCode.policy_violation
    assert "aquifer link promote old t" in refused.error_message
    assert (await target.topics()).keys() == {"t", "u"}
    await target.until_errors()

    with pytest.raises(AquiferError, match="--clients-stopped"):
        await target.json(PROMOTE)
    await producer.send("t", b"6")
    await producer.send("u", b"0")
    await pair.until_blocked("", "open transaction")
    await producer.end(commit=True)
    await pair.until_blocked("t", "share transactions")
    await target.json(ON_WORD)

    assert await target.produce("t", [b"8"]) == [8]
    assert await read_committed(pair.bootstrap, "t") == [b"0", b"1", b"4", b"6", b"8"]
    [first] = await in_thread(lambda: consume(pair.bootstrap, "t", 1, group="billing"))
    assert first.offset() == 1
    assert (await target.json("aquifer link verify old"))["ok"]

    await pair.write(b"forgotten")
    [finding] = await target.until_errors("source_written")
    assert not (await target.json("aquifer link verify old", 1))["ok"]
    await target.follow(finding["remedy"])
    await target.until_errors()
    assert await target.produce("t", [b"9"]) == [9]

    await pair.restart_target()
    await pair.until_withheld()
    await target.until_errors("records_withheld")


@pytest.mark.wide
async def test_changes_follow_and_deleting_the_link_leaves_all_as_it_was(linked_pair):
    pair, target = linked_pair, linked_pair.target
    theirs = pair.source.bootstrap
    await pair.link()
    await pair.create()
    await pair.write(b"0")
    await pair.until_copied(1)
    for command in (
        "acls create --principal User:alice --topic t --operation read",
        "quotas create --user alice producer_byte_rate=1000",
    ):
        assert not (await target.run(f"aquifer {command} --bootstrap {theirs}")).code
    await pair.at_source(lambda admin: admin.create_partitions([NewPartitions("t", 2)]))
    before = [await listed(pair, what, theirs) for what in ("acls", "quotas")]

    async def has_followed():
        assert [await listed(pair, what, pair.bootstrap) for what in ("acls", "quotas")] == before
        return len((await target.topics())["t"].partitions) == 2

    await eventually(has_followed)
    for change in ("--set retention.ms=1", "--partitions 3"):
        outcome = await target.run(f"aquifer topics alter t {change} --yes")
        assert (outcome.code, "read-only copy" in outcome.err + outcome.out) == (1, True), outcome
    for command in ("topics describe t", "why t", "scrub t", "cost", "wal", "partitions list"):
        await target.json(f"aquifer {command}")
    endpoints = {name: target.address(name) for name in ("metadata", "manager", "storage")}
    async with running_console(endpoints) as visitor:
        await visitor.until("/links", "old", "copying")
        await visitor.until("/topics/t", "t")

    assert (await target.json("aquifer link delete old --yes"))["deleted_topics"] == ["t"]
    assert await target.topics() == {}
    assert [await listed(pair, what, pair.bootstrap) for what in ("acls", "quotas")] == [[], []]
    assert [await listed(pair, what, theirs) for what in ("acls", "quotas")] == before
    assert await read_committed(theirs, "t") == [b"0"]

    await target.json("aquifer trash restore t")
    await target.until_errors("link_blocked")
    assert not (await (await pair.theirs().leader()).produce(None, "t", client_batch())).error_code
    await pair.link()
    await pair.until_copied(2)


@pytest.mark.wide
async def test_a_reset_at_the_source_moves_a_group_back_unless_it_has_read_here_or_moved(
    linked_pair,
):
    pair, groups = linked_pair, ("reset", "moved")
    offsets = WireProducer(pair.ours().port, "")

    async def until_committed(*expected):
        async def have_followed():
            return tuple([await offsets.offset(group, "t") for group in groups]) == expected

        await eventually(have_followed)

    await pair.create()
    await pair.write(b"0", b"1", b"2")
    for group in groups:
        await pair.theirs().commit(group, 2)
    await pair.link()
    await pair.until_copied(3)
    await until_committed(2, 2)
    await pair.ours().commit("moved", 3)

    for group in groups:
        await pair.theirs().commit(group, 1)
    await pair.target.json(ON_WORD)
    await until_committed(1, 3)

    for group in ("reset", "later"):
        await pair.theirs().commit(group, 2)
    groups += ("later",)
    await pair.target.json(ON_WORD)  # It has the manager look at the source.
    await until_committed(1, 3, -1)


@pytest.mark.wide
async def test_the_retention_of_copied_offsets_starts_at_the_promotion(linked_pair, metadata_dsn):
    """The link has run for longer than offsets are retained, and its groups have not committed at the source."""
    pair, groups = linked_pair, ("expired", "nearly-expired")

    async def execute(statement):
        async with await psycopg.AsyncConnection.connect(metadata_dsn) as connection:
            return await (await connection.execute(statement)).fetchall()

    await pair.create()
    await pair.write(b"0", b"1")
    for group in groups:
        await pair.theirs().commit(group, 1)
    await pair.link()

    async def are_copied():
        return await execute("SELECT count(*) FROM group_offset") == [(2,)]

    await eventually(are_copied)
    [(now_ms,)] = await execute("SELECT (extract(epoch FROM now()) * 1000)::bigint")
    await execute(f"UPDATE group_offset SET retained_from_ms = {now_ms - 600_000_000} RETURNING 1")
    await execute("DELETE FROM group_offset WHERE group_id = 'expired' RETURNING 1")

    await pair.target.json(ON_WORD)

    assert await execute(
        f"""SELECT group_id, "offset" FROM group_offset WHERE commit_timestamp_ms >= {now_ms} ORDER BY 1"""
    ) == [(group, 1) for group in groups]


@pytest.mark.wide
async def test_deleted_records_go_and_an_empty_log_ends_where_its_source_does(linked_pair):
    pair = linked_pair
    for name in "tu":
        await pair.create(name)
        await pair.write(b"0", b"1", b"2", name=name)
    await pair.delete_records("u", 3)
    await pair.link()
    await pair.until_copied(3)
    await pair.delete_records("t", 2)
    await pair.ours().until_offset(EARLIEST, 2)
    await pair.target.json(ON_WORD)

    for name, values in (("t", [b"2", b"3"]), ("u", [b"3"])):
        assert await pair.target.produce(name, [b"3"]) == [3]
        assert await read_committed(pair.bootstrap, name) == values
    await pair.target.until_errors()


@pytest.mark.wide
async def test_a_forced_promotion_aborts_what_is_open_and_says_what_is_missing(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await pair.create()
    await pair.write(b"0")
    first, second = await transactional(pair), WireProducer(pair.theirs().port, "second")
    await second.init()
    await first.send("t", b"undecided in the copy")
    await second.send("t", b"open at the source")
    await first.end(commit=True)
    await pair.theirs().commit("billing", 4)
    await pair.link()
    await pair.until_copied(2)
    await pair.source.stop(1)
    await pair.until_blocked("", "unreachable")

    [topic] = (await target.json(f"{PROMOTE} --force --yes"))["topics"]

    notes = " ".join(topic["notes"])
    assert "missing offsets" in notes
    assert "aborted: 1" in notes
    assert await target.produce("t", [b"new"]) == [3]
    assert await read_committed(pair.bootstrap, "t") == [b"0", b"new"]
    [message] = await in_thread(lambda: consume(pair.bootstrap, "t", 1, group="billing"))
    assert message.value() == b"new"


@pytest.mark.wide
@pytest.mark.parametrize("change", ["created again", "lost its end"])
async def test_two_histories_are_never_joined(linked_pair, change):
    pair, target = linked_pair, linked_pair.target
    await pair.create()
    for value in (b"0", b"1"):
        await pair.write(value)
    await pair.link()
    await pair.until_copied(2)
    await target.stop()
    if change == "created again":
        await pair.at_source(lambda admin: admin.delete_topics(["t"]))
        await pair.create()
        await pair.write(b"0")
    else:
        port = pair.theirs().port
        await pair.source.stop(1)
        [log] = pair.source.root.glob("**/t-0/*.log")
        log.write_bytes(log.read_bytes()[: log.stat().st_size // 2])
        await pair.source.start(1, listeners=f"PLAINTEXT://127.0.0.1:{port}")
    await pair.write(b"other 1", b"other 2")
    await target.start(1)

    [finding] = await target.until_errors("link_blocked")
    await pair.until_blocked("", "promote it with --force")
    assert await read_committed(pair.bootstrap, "t") == [b"0", b"1"]
    await target.follow(finding["cause"].replace("delete t`", "delete t --yes`"))
    await pair.until_copied(3)
    assert await read_committed(pair.bootstrap, "t") == [b"0", b"other 1", b"other 2"]


@pytest.mark.wide
async def test_a_fence_stays_only_for_what_is_promoted(linked_pair):
    pair, target = linked_pair, linked_pair.target
    theirs = pair.source.bootstrap
    await pair.create()
    await pair.link()
    await pair.until_copied(0)
    with pytest.raises(AquiferError, match="lock its readers out"):
        await target.json(f"{PROMOTE} --fence")
    await target.run(
        f"aquifer acls create --principal User:alice --topic t --producer --bootstrap {theirs}"
    )
    before = await listed(pair, "acls", theirs)
    producer = await transactional(pair)
    await producer.send("t", b"open")
    await pair.until_blocked("--fence", "open transaction")
    assert await listed(pair, "acls", theirs) == before

    await producer.end(commit=True)
    await target.json(f"{PROMOTE} --fence")

    assert len(await listed(pair, "acls", theirs)) == len(before) + 1
    assert await listed(pair, "acls", pair.bootstrap) == before


@pytest.mark.wide
async def test_a_login_is_stored_only_sealed_and_needs_no_right_to_change_anything(
    linked_pair, tmp_path
):
    pair, target = linked_pair, linked_pair.target
    await pair.create()
    await pair.write(b"0")
    await pair.theirs().commit("billing", 1)
    for grant in (
        "--topic t --operation read --operation describe-configs",
        "--group billing --operation describe",
        "--cluster --operation describe --operation describe-configs",
    ):
        outcome = await target.run(
            f"aquifer acls create --principal User:alice {grant} --bootstrap {pair.source.bootstrap}"
        )
        assert not outcome.code, outcome
    await pair.source.stop(1)
    await pair.source.start(1, **secure_properties())
    file = tmp_path / "kafka.properties"
    file.write_text(
        "".join(f"{key}={value}\n" for key, value in client_properties("alice").items())
    )

    outcome = await target.run(
        f"aquifer link create old --source {pair.source.bootstrap} --command-config {file}"
    )
    assert not outcome.code, outcome
    await pair.until_copied(1)
    await target.json("aquifer link alter old --rate 1MiB/s")
    with pytest.raises(AquiferError, match="--command-config"):
        await target.json(f"aquifer link alter old --source {pair.source.bootstrap}")
    await target.json(ON_WORD)

    usage = (await target.json("aquifer keys usage a", 1))["usage"]
    assert "link login" in {row["kind"] for row in usage}
    stored = [
        *(await target.back_up()).values(),
        *(gzip.decompress(path.read_bytes()) for path in target.manifests()),
    ]
    assert not [data for data in stored if password_of("alice").encode() in data]


@pytest.mark.wide
async def test_a_link_needs_brokers_with_tiering_and_no_topic_is_taken_over(linked_pair):
    pair, target = linked_pair, linked_pair.target
    await pair.create()
    await target.json("aquifer topics create t")
    with pytest.raises(AquiferError, match="leads to this cluster"):
        await target.json(f"aquifer link create own --source {pair.bootstrap}")
    outcome = await target.run(f"aquifer link create old --source {pair.source.bootstrap}")
    assert (outcome.code, "its own topic" in outcome.out) == (1, True), outcome

    await target.json("aquifer link delete old")
    assert (await target.topics()).keys() == {"t"}
    await register(target.stub, 7)
    with pytest.raises(AquiferError, match=r"brokers \[7\] cannot serve linked topics"):
        await pair.link()
