package io.aquifer.kafka.metadata;

import static org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState.COPY_SEGMENT_FINISHED;
import static org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState.COPY_SEGMENT_STARTED;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Random;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentId;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState;
import org.junit.jupiter.api.Test;

/** What a search for aborted transactions may skip. */
class TransactionIndexesTest {
    private final TopicIdPartition partition = new TopicIdPartition(Uuid.randomUuid(), 0, "orders");
    private PartitionContents contents = new PartitionContents();

    @Test
    void aRunEndsBeforeTheFirstSegmentThatMayHaveAnIndex() {
        RemoteLogSegmentMetadata first = added(0, 9, 0, true);
        RemoteLogSegmentMetadata ofNextLeader = added(5, 19, 1, true);
        RemoteLogSegmentMetadata unknown = added(20, 29, 1, false);
        RemoteLogSegmentMetadata last = added(30, 39, 1, true);
        assertEquals(ofNextLeader, skip(first, 0));
        assertEquals(unknown, skip(unknown, 20));

        assertEquals(List.of(unknown), contents.txnIndexes().unchecked(10));
        contents.txnIndexes().checked(unknown, true);
        assertEquals(last, skip(first, 0));
    }

    @Test
    void aSegmentOfAnotherLineageHidesNoIndex() {
        RemoteLogSegmentMetadata first = added(0, 9, 0, true);
        added(10, 49, 0, true);
        assertEquals(49, skip(first, 0).endOffset());
        added(10, 19, 1, false);
        assertEquals(first, skip(first, 0));
    }

    @Test
    void neitherAHoleNorAnUnfinishedCopyIsSkipped() {
        RemoteLogSegmentMetadata first = added(0, 9, 0, true);
        contents.apply(segment(10, 19, 0, COPY_SEGMENT_STARTED), true);
        added(20, 29, 0, true);
        assertEquals(first, skip(first, 0));
    }

    @Test
    void aFailedCheckProvesNothingAndLetsOthersGoFirst() {
        RemoteLogSegmentMetadata failing = added(0, 9, 0, false);
        RemoteLogSegmentMetadata aborting = added(10, 19, 0, false);
        contents.txnIndexes().checkLater(failing);
        assertEquals(List.of(aborting), contents.txnIndexes().unchecked(10));
        contents.txnIndexes().checked(aborting, false);
        assertEquals(1, contents.txnIndexes().uncheckedCount());
        assertFalse(contents.txnIndexes().isEmpty(failing) || contents.txnIndexes().isEmpty(aborting));
    }

    @Test
    void everySkippedOffsetIsInASegmentAndInNoneThatMayHaveAnIndex() {
        Random random = new Random(16780);
        int skips = 0;
        for (int round = 0; round < 300; round++) {
            contents = new PartitionContents();
            List<RemoteLogSegmentMetadata> all = new ArrayList<>();
            for (int step = 0; step < 40; step++) {
                int start = random.nextInt(100);
                all.add(added(start, start + random.nextInt(20), random.nextInt(3), random.nextInt(12) > 0));
                RemoteLogSegmentMetadata found = all.get(random.nextInt(all.size()));
                long from = found.startOffset() + random.nextInt((int) (found.endOffset() - found.startOffset() + 1));
                RemoteLogSegmentMetadata end = skip(found, from);
                for (long offset = from; end != found && offset <= end.endOffset(); offset++) {
                    long at = offset;
                    var holding = all.stream().filter(each -> each.startOffset() <= at && at <= each.endOffset()).toList();
                    assertTrue(!holding.isEmpty() && holding.stream().allMatch(contents.txnIndexes()::isEmpty), "offset " + at);
                    skips++;
                }
            }
        }
        assertTrue(skips > 1000);
    }

    private RemoteLogSegmentMetadata skip(RemoteLogSegmentMetadata found, long offset) {
        return contents.txnIndexes().endOfRun(found, offset, contents::list);
    }

    private RemoteLogSegmentMetadata added(long start, long end, int epoch, boolean isTxnIndexEmpty) {
        RemoteLogSegmentMetadata segment = segment(start, end, epoch, COPY_SEGMENT_FINISHED);
        contents.apply(segment, isTxnIndexEmpty);
        return segment;
    }

    private RemoteLogSegmentMetadata segment(long start, long end, int epoch, RemoteLogSegmentState state) {
        return new RemoteLogSegmentMetadata(
                new RemoteLogSegmentId(partition, Uuid.randomUuid()), start, end, 1, 1, 1, 10, Optional.empty(), state, Map.of(epoch, start));
    }
}
