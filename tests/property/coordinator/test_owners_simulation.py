"""The coordinator's real loops in virtual time, under faults that a seed chooses.

`AQUIFER_TEST_SEEDS` sets their number.
"""

import asyncio
import os
from contextlib import suppress
from dataclasses import dataclass, field

import pytest
from aquifer_coordinator.adapters import ownership
from aquifer_core.errors import ConcurrentUpdateError, NotLeaderError, UnavailableError
from aquifer_core.journal.commits import Code, EndRequest
from aquifer_core.journal.entries import Bounds, Kind, batch_of, split_entries
from aquifer_core.journal.following import Position
from aquifer_core.journal.placeholder import coordinates_of, encoded_coordinates
from fixtures.coordinator.commits import FIRST_EPOCH, KEYS, commit_of, snapshot_with
from fixtures.coordinator.world import in_world

SEEDS = range(int(os.environ.get("AQUIFER_TEST_SEEDS", "4")))
LOGS = KEYS[:2]
CUTS = (
    "put",
    "put response",
    "checkpoint",
    "checkpoint response",
    "append response",
    "claim",
    "logs",
)


@dataclass
class Copy:
    offset: int = 0
    version: int = -1
    entries: list = field(default_factory=list)


class Brokers:
    """They keep calling a coordinator until it fails, so a deposed one still gets requests."""

    def __init__(self, world):
        self.is_busy = True
        self.results = {}
        self.acknowledged = dict.fromkeys(LOGS, 0)
        self._world, self._rng = world, world.rng

    def entries(self, key):
        """What the journal has ever held of a log, each with the WAL epoch of its round."""
        return [
            (entry, written.wal_epoch)
            for written in self._world.journal.history
            for of, entry in written.entries()
            if of == key and entry[0] in (Kind.BATCH, Kind.MARKER)
        ]

    def caller(self):
        address = ""

        async def call(work):
            nonlocal address
            while True:
                with suppress(NotLeaderError, UnavailableError, TimeoutError):
                    if process := self._world.processes.get(address):
                        async with asyncio.timeout(self._rng.choice([0.01, 5, 5, 20])):
                            result = await work(await process.shard())
                        if self._rng.random() >= self._world.loss:
                            return result
                        continue
                await asyncio.sleep(0.3)
                address = self._world.journal.info.address

        return call

    async def produce(self, key, producer):
        call, sequence = self.caller(), 0
        while self.is_busy:
            await asyncio.sleep(self._rng.uniform(0, 1.5))
            fields = {"producer": producer, "sequence": sequence} if producer >= 0 else {}
            commit = commit_of(key, 2, wal_epoch=self._world.journal.wal_epoch, **fields)
            if self.results and self._rng.random() < 0.3:
                commit = self._rng.choice(list(self.results)[-40:])
            [result] = await call(lambda shard, commit=commit: shard.commit([commit], {}))
            if result.error_code not in (Code.REQUEST_TIMED_OUT, Code.EARLY):
                assert result.error_code == Code.NONE
                sequence += 2 * (commit not in self.results)
                assert self.results.setdefault(commit, result.base_offset) == result.base_offset
                self._note(commit.key, result.base_offset + 2)
            elif result.error_code == Code.EARLY:
                await asyncio.sleep(0.05)

    async def retry(self, key, producer):
        """Sends each batch until it is accepted, and then the last ones again in new files, which
        must all be duplicates.
        """
        call, offsets = self.caller(), []
        while self.is_busy:
            await asyncio.sleep(self._rng.uniform(0, 2))
            sequence = max(0, len(offsets) - self._rng.choice([0, 0, 1, 4]))
            fields = {"producer": producer, "sequence": sequence}
            commit = commit_of(key, wal_epoch=self._world.journal.wal_epoch, **fields)
            [result] = await call(lambda shard, commit=commit: shard.commit([commit], {}))
            if result.error_code not in (Code.REQUEST_TIMED_OUT, Code.EARLY):
                assert result.error_code == Code.NONE
                if sequence == len(offsets):
                    offsets.append(result.base_offset)
                assert offsets[sequence] == result.base_offset

    async def mark(self):
        call, end = self.caller(), EndRequest(99, 0, 0, 0, True)
        while self.is_busy:
            await asyncio.sleep(self._rng.uniform(0, 6))
            results = await call(lambda shard: shard.end_transaction(LOGS, end))
            for key, result in zip(LOGS, results, strict=True):
                self._note(key, result.base_offset + 1)

    async def list_offsets(self):
        """J3"""
        call = self.caller()
        while self.is_busy:
            await asyncio.sleep(self._rng.uniform(0, 2))
            least = list(self.acknowledged.values())
            ends = await call(lambda shard: shard.sync(LOGS, mirrored=False))
            assert all(end >= each for end, each in zip(ends, least, strict=True))

    async def follow(self, session, pause_s, *, releases):
        """Returns its copies, once they are complete. A home releases the first log up to what is mirrored (J5)."""
        call, copies, bounds = self.caller(), {key: Copy() for key in LOGS}, None
        is_done = False
        while not is_done:
            was_busy = self.is_busy
            await asyncio.sleep(self._rng.uniform(0, pause_s))
            if releases and was_busy and self._rng.random() < 0.1:
                [end] = await call(lambda shard: shard.sync(LOGS[:1], mirrored=True))
                mirrored = {pair for each in self._world.mirror.rounds() for pair in each.entries()}
                below = [
                    each for each, _ in self.entries(LOGS[0]) if batch_of(each).last_offset < end
                ]
                assert {(LOGS[0], each) for each in below} <= mirrored
                bounds = Bounds(0, 0, min(end, copies[LOGS[0]].offset), 0)
            positions = [
                Position(key, each.offset, each.version, bounds if key == LOGS[0] else None)
                for key, each in copies.items()
            ]
            with suppress(ConcurrentUpdateError):
                updates = await call(
                    lambda shard, positions=positions: shard.follow(
                        session, positions, (), opens=True, max_wait_s=3
                    )
                )
                for each in updates:
                    _apply(copies[each.key], each)
                is_done = not (was_busy or updates)
        return copies

    async def delete(self):
        """J6: no entry that is still needed ever uses an epoch that was once free. Returns those epochs."""
        journal, freed, epochs = self._world.journal, set(), set()
        while self.is_busy:
            await asyncio.sleep(5)
            epochs.add(journal.wal_epoch)
            journal.next_epoch()
            freed |= set(filter((await journal.epoch_use()).is_free, epochs))
            checkpointed = journal.history[: journal.info.checkpoint_sequence]
            assert self._world.mirror.rounds()[: len(checkpointed)] == checkpointed
            for key in LOGS:
                released = journal.stored[key].bounds.released_offset
                for entry, round_epoch in self.entries(key):
                    if (batch := batch_of(entry)).last_offset >= released:
                        assert round_epoch not in freed
                        assert batch.is_control or coordinates_of(batch).file.epoch not in freed
        return freed

    def _note(self, key, end_offset):
        self.acknowledged[key] = max(self.acknowledged[key], end_offset)


def _apply(copy, update):
    copy.version = update.version
    if copy.offset < update.bounds.released_offset:
        copy.offset, copy.version, copy.entries = update.bounds.released_offset, -1, []
        return
    for entry in split_entries(update.entries):
        assert batch_of(entry).base_offset == copy.offset
        copy.entries.append(entry)
        copy.offset = batch_of(entry).next_offset


async def cause_fault(world, fault):
    rng = world.rng
    owner = world.processes.get(world.journal.info.address)
    victim = owner or rng.choice(list(world.processes.values()))
    if fault in ("stop", "kill"):
        await getattr(victim, fault)()
        await world.start(await_mirror=rng.random() < 0.3)
    elif fault == "pause":
        victim.is_moving.clear()
    elif fault == "lease":
        world.journal.expires_s = 0
    else:
        rng.choice([world, victim]).cut.add(fault)
    await asyncio.sleep(rng.choice([0.5, 3, 9]))
    victim.is_moving.set()
    victim.cut.discard(fault)
    world.cut.clear()
    await asyncio.sleep(rng.uniform(0, 4))


@pytest.mark.parametrize("seed", SEEDS)
@in_world
async def test_every_batch_has_one_offset_whoever_owns_the_shard(world, monkeypatch, seed):
    """DL-57, DL-58, DL-64: rules J1 to J6 hold in the code as in the model."""
    monkeypatch.setattr(ownership, "_CHECKPOINT_S", 3.0)
    # Both logs have so many producers that checkpoints store changes, and that owners load them on demand.
    for key in LOGS:
        others = snapshot_with(range(100, 140), FIRST_EPOCH)
        world.journal.stored[key] = world.journal.stored[key]._replace(producers=others)
    world.journal.is_protected = bool(seed % 2)
    await world.start()
    await world.start()
    brokers, world.loss = Brokers(world), 0.03
    faults = [*CUTS, "everything", *("stop", "kill", "pause", "lease") * 2]
    world.rng.shuffle(faults)

    async with asyncio.timeout(2_000), asyncio.TaskGroup() as tasks:
        writers = [brokers.produce(key, producer) for key in LOGS for producer in (-1, 1)]
        writers += [brokers.retry(key, 2) for key in LOGS]
        writing = [tasks.create_task(each) for each in (*writers, brokers.mark())]
        tasks.create_task(brokers.list_offsets())
        tasks.create_task(brokers.delete())
        readers = [brokers.follow(1, 0.5, releases=True), brokers.follow(2, 30, releases=False)]
        reading = [tasks.create_task(each) for each in readers]
        for fault in faults:
            await cause_fault(world, fault)
        world.loss, brokers.is_busy = 0, False
        await asyncio.wait(writing)
    final = await brokers.follow(3, 0, releases=False)

    assert not world.journal.is_outdated
    assert len({each.term for each in world.journal.history}) > 3
    assert len(brokers.results) > 40
    assert any(each.amended for each in world.journal.checkpoints)
    for key in LOGS:
        entries = [entry for entry, _ in brokers.entries(key)]
        batches = list(map(batch_of, entries))
        assert [each.base_offset for each in batches] == [0, *(b.next_offset for b in batches[:-1])]
        stored = [encoded_coordinates(each[1:]) for each in entries if each[0] == Kind.BATCH]
        assert len(stored) == len(set(stored))
        sequences = [each.base_sequence for each in batches if each.producer_id == 1]
        assert sequences == list(range(0, 2 * len(sequences), 2))
        retried = [each.base_sequence for each in batches if each.producer_id == 2]
        assert retried == list(range(len(retried)))
        at = {each.base_offset: each for each in batches}
        for commit, offset in brokers.results.items():
            if commit.key == key:
                sent = batch_of(b"\1" + commit.placeholder)
                assert (at[offset].producer_id, at[offset].base_sequence) == (
                    sent.producer_id,
                    sent.base_sequence,
                )
                assert sent.producer_id >= 0 or coordinates_of(at[offset]) == coordinates_of(sent)
        assert final[key].offset == batches[-1].next_offset
        for copy in (final[key], *(each.result()[key] for each in reading)):
            held = [e for e, b in zip(entries, batches, strict=True) if b.last_offset < copy.offset]
            assert copy.entries == held[len(held) - len(copy.entries) :]
