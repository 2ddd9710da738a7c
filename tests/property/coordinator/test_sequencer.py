"""The sequencer decides as a classic log does, and its journal reproduces its state."""

import random
from collections import Counter

import pytest
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.values import FetchIsolation
from aquifer_coordinator.domain.results import RememberedResults
from aquifer_coordinator.domain.sequencer import Sequencer
from aquifer_core.formats.batches.record_batch import TimestampType, iter_batches
from aquifer_core.journal.commits import Code, EndRequest
from aquifer_core.journal.entries import Bounds, Kind, batch_of, split_entries
from aquifer_core.journal.placeholder import append_materialised, parse_placeholder
from aquifer_core.journal.rounds import Head
from aquifer_core.journal.store import StoredLog
from aquifer_core.producers.errors import ProducerError
from aquifer_core.producers.values import AppendOrigin
from fixtures.broker.logs import end_marker
from fixtures.coordinator.commits import FIRST_EPOCH, KEYS, commit_of, producer_batch, snapshot_with
from fixtures.coordinator.journals import amend, brief

KEY = KEYS[0]


class Journaled:
    """A sequencer that can be replaced by one made from its checkpoint and rounds."""

    def __init__(self, clock, bystanders):
        others = snapshot_with(range(100, 100 + bystanders), clock.now_ms())
        self.stored = StoredLog(KEY, Bounds(), 0, others if bystanders else b"")
        self.forms = Counter()
        self.chunks = b""
        self.rounds = []
        self._unsaved = []
        self._clock = clock
        self.sequencer = self.successor()

    def close_round(self):
        if (written := self.sequencer.close_round().round) is not None:
            self.rounds.append(written)
            self._unsaved.append(written)

    def begin_checkpoint(self):
        self.close_round()
        self.sequencer.begin_checkpoint()

    def checkpoint(self):
        """Completes the one that has begun, or makes a whole one."""
        self.close_round()
        checkpoint = self.sequencer.checkpoint()
        self.sequencer.checkpoint_stored()
        self.forms.update(whole=len(checkpoint.logs), amended=len(checkpoint.amended))
        amended = [amend(self.stored, each) for each in checkpoint.amended]
        self.stored = [*checkpoint.logs, *amended, self.stored][0]
        self._unsaved = [each for each in self._unsaved if each.head.sequence > checkpoint.sequence]
        self.chunks += b"".join(each.entries for each in checkpoint.chunks)

    def successor(self):
        results = RememberedResults()
        for written in self.rounds:
            results.add_round(written)
        head = self.rounds[-1].head if self.rounds else Head()
        sequencer = Sequencer(
            1, head, FIRST_EPOCH, results, clock=self._clock, producer_expiration_ms=10**9
        )
        sequencer.load([self.stored._replace(producers=brief(self.stored.producers))])
        for each in self._unsaved:
            sequencer.replay(each.wal_epoch, each.entries())
        if not (log := sequencer.logs[KEY]).has_producers:
            list(log.load_producers(self.stored.producers))
        return sequencer

    def commit(self, commit):
        batches = [parse_placeholder(commit.placeholder)]
        return self.sequencer.commit([commit], batches, lambda *_: Code.NONE)[0]


def state_of(sequencer):
    log = sequencer.logs[KEY]
    producers = log.producers
    return sequencer.head, log.end_offset, producers.to_snapshot(), producers.first_unstable_offset


def random_batch(rng, log, sent):
    """Mostly a producer's next batch; else an old one, a gap, or another epoch."""
    if sent and rng.random() < 0.2:
        return rng.choice(sent[-12:])
    batch = {"count": rng.randint(1, 3)}
    if (producer := rng.randint(-1, 3)) >= 0:
        entry = log.producer(producer)
        epoch = max(0, entry.epoch + rng.choice([0] * 12 + [1, -1])) if entry else 0
        sequence = entry.last_sequence + 1 if entry and epoch == entry.epoch else 0
        sequence = max(0, sequence + rng.choice([0] * 12 + [1, -1])) if entry else 0
        is_transactional = (producer >= 2) != (rng.random() < 0.1)
        batch |= {"producer": producer, "epoch": epoch, "sequence": sequence}
        batch["transactional"] = is_transactional
    sent.append(batch)
    return batch


async def classic(log, records, origin):
    try:
        info = await log.append(records, leader_epoch=0, origin=origin)
    except ProducerError as error:
        return error.kafka_error_code, -1
    return 0, info.first_offset


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("bystanders", [0, 60])
async def test_the_same_batches_and_markers_give_the_log_of_a_classic_leader(
    workshop, seed, bystanders
):
    """DL-58, DL-60, DL-61: results, bytes and last stable offset are equal, across checkpoints and owners."""
    rng, is_stamped = random.Random(seed), bool(seed % 2)
    log = await workshop.open(LogConfig(message_timestamp_type=TimestampType(is_stamped)))
    journaled, sent, codes = Journaled(workshop.clock, bystanders), [], Counter()
    decided, stored = [], {}

    for _ in range(300):
        if rng.random() < 0.2:
            entry = log.producer(producer := rng.randint(2, 3))
            epoch = max(0, (entry.epoch if entry else 0) + rng.choice([0, 0, 1, -1]))
            term = max(0, (entry.coordinator_epoch if entry else 0) + rng.choice([0, 0, 1, -1]))
            end = EndRequest(producer, epoch, term, 0, rng.random() < 0.5)
            marker = end_marker(producer, epoch, commit=end.commit, coordinator_epoch=term)
            expected = await classic(log, marker, AppendOrigin.COORDINATOR)
            result = journaled.sequencer.end_transaction(KEY, end)
        else:
            batch = random_batch(rng, log, sent)
            data = producer_batch(**batch).data
            commit = commit_of(**batch)._replace(is_last_try=True, log_append_time=is_stamped)
            expected = await classic(log, data, AppendOrigin.CLIENT)
            decided.append((commit, result := journaled.commit(commit)))
            stored.setdefault(result.base_offset, data)
        assert result[:2] == expected
        codes[result.error_code] += 1
        log.set_high_watermark(log.log_end_offset)
        unstable = journaled.sequencer.logs[KEY].producers.first_unstable_offset
        assert log.last_stable_offset == (log.log_end_offset if unstable is None else unstable)

        if (chance := rng.random()) < 0.05:
            journaled.checkpoint()
        elif chance > 0.95 and not journaled.sequencer.is_saving:
            journaled.begin_checkpoint()
        elif chance < 0.4:
            journaled.close_round()
            if chance < 0.1:
                before, journaled.sequencer = journaled.sequencer, journaled.successor()
                assert state_of(journaled.sequencer) == state_of(before)

    assert codes.keys() >= {0, 45, 47, 48}
    journaled.checkpoint()
    journaled.checkpoint()
    assert journaled.forms["amended" if bystanders else "whole"]
    journaled.sequencer = journaled.successor()
    assert [(commit, journaled.commit(commit)) for commit, _ in decided] == decided
    served = bytearray()
    for entry in split_entries(journaled.chunks):
        batch = batch_of(entry)
        if entry[0] == Kind.BATCH:
            append_materialised(served, batch, stored[batch.base_offset])
        else:
            served += batch.data
    read = await log.read(0, 1 << 20, isolation=FetchIsolation.HIGH_WATERMARK)
    assert list(map(comparable, iter_batches(served))) == list(
        map(comparable, iter_batches(read.records))
    )


def comparable(batch):
    """A classic log also stamps its markers with the type LogAppendTime."""
    if not batch.is_control:
        return bytes(batch.data)
    return batch.base_offset, batch.producer_id, batch.producer_epoch, bytes(batch.records_data)
