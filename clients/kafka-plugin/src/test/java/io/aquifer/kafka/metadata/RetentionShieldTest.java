package io.aquifer.kafka.metadata;

import static org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState.COPY_SEGMENT_FINISHED;
import static org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState.DELETE_SEGMENT_STARTED;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.common.collect.ImmutableList;
import io.aquifer.kafka.broker.CopiedOffsets;
import io.aquifer.kafka.broker.KafkaRelease;
import io.aquifer.kafka.broker.LogDirs;
import io.aquifer.kafka.support.BuiltSegment;
import io.aquifer.kafka.support.UnifiedLog;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Random;
import java.util.stream.LongStream;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentId;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/** Kafka's retention by size, on logs whose records have one byte each. */
class RetentionShieldTest {
    private final TopicIdPartition partition = BuiltSegment.partition();
    private final List<RemoteLogSegmentMetadata> remote = new ArrayList<>();
    @TempDir
    private Path logDir;
    private UnifiedLog log;
    private Runnable afterMeasuring = () -> { };

    /** The releases whose arithmetic differs. */
    enum Release {
        V3_9_2, V4_0_2, V4_3_1, V4_4_0;

        KafkaRelease named() {
            return new KafkaRelease(name().substring(1).replace('_', '.'));
        }
    }

    @AfterEach
    void close() {
        if (log != null) {
            log.close();
        }
    }

    @ParameterizedTest
    @EnumSource
    void aLeaderWhoseCopiedOffsetIsUnsetOrOldDeletesNothingWithinTheLimit(Release release) throws IOException {
        local(0, 10, 20, 30, 40, 45);
        copied(0, 10, 20, 30, 40);
        for (long offset : new long[] {-1, 9, 19, 39}) {
            log.raiseCopied(offset);
            assertEquals(0, expire(release, 45));
        }
    }

    @Test
    void withoutTheShieldTheSameLeaderLosesRecords() throws IOException {
        local(0, 10, 20, 30, 40, 45);
        copied(0, 10, 20, 30, 40);
        new UnshieldedTask(Release.V4_0_2).run(45);
        assertEquals(40, log.logStartOffset());
    }

    @ParameterizedTest
    @EnumSource
    void aLeaderThatKnowsItsCopiesDeletesExactlyTheExcess(Release release) throws IOException {
        local(10, 20, 30, 40, 45);
        copied(0, 10, 20, 30, 40);
        log.raiseCopied(39);
        assertEquals(10, expire(release, 26));
        assertEquals(20, expire(release, 25));
    }

    @ParameterizedTest
    @EnumSource
    void aCopyThatFinishesDuringTheRunIsNotCountedTwice(Release release) throws IOException {
        local(0, 10, 20, 30, 35);
        copied(0, 10);
        log.raiseCopied(9);
        afterMeasuring = () -> {
            copied(10, 20, 30);
            log.raiseCopied(29);
        };
        assertEquals(0, expire(release, 35));
    }

    @ParameterizedTest
    @EnumSource
    void withCopyingOffRetentionDeletesTheExcessOnce(Release release) throws IOException {
        local(10, 20, 30, 40, 45);
        copied(0, 10, 20, 30, 40);
        assertEquals(20, expire(release, 25));
        assertEquals(20, expire(release, 25));
        log.deleteBelowLogStart();
        assertEquals(20, expire(release, 25));
        assertEquals(30, expire(release, 15));
    }

    @ParameterizedTest
    @EnumSource
    void recordsThatTwoLeadersCopiedCountOnce(Release release) throws IOException {
        local(35, 40);
        copied(0, 10, 20);
        copied(11, 25, 35);
        log.raiseCopied(34);
        assertEquals(0, expire(release, 39));
        assertEquals(20, expire(release, 10));
    }

    @ParameterizedTest
    @EnumSource
    void deletedRecordsDoNotCount(Release release) throws IOException {
        local(40, 45);
        remote.add(segment(0, 9, DELETE_SEGMENT_STARTED, 0));
        copied(10, 20, 30, 40);
        log.raiseCopied(39);
        log.raiseLogStart(20);
        assertEquals(20, expire(release, 25));
        assertEquals(List.of(20L, 30L), remote.stream().map(RemoteLogSegmentMetadata::startOffset).toList());
        afterMeasuring = () -> log.raiseLogStart(30);
        assertEquals(30, expire(release, 15));
    }

    @Test
    void anAbandonedSegmentDoesNotTakeThePlaceOfAValidOne() throws IOException {
        local(20, 25);
        remote.add(segment(0, 14, COPY_SEGMENT_FINISHED, 7));
        copied(0, 10, 20);
        log.raiseCopied(19);
        assertEquals(10, expire(Release.V4_4_0, 15));
    }

    @ParameterizedTest
    @EnumSource
    void noLayoutLosesARecordWithinTheLimit(Release release) throws IOException {
        Random random = new Random(release.ordinal());
        Path root = logDir;
        int expired = 0;
        for (int round = 0; round < 150; round++) {
            close();
            remote.clear();
            logDir = Files.createDirectory(root.resolve("round-" + round));
            long[] first = bounds(random, 0, 20);
            long[] second = bounds(random, first[first.length - 1] - random.nextInt(5), 40);
            copied(first);
            copied(second);
            local(bounds(random, random.nextInt(40), 60));
            log.raiseCopied(random.nextBoolean() ? -1 : remote.get(random.nextInt(remote.size())).endOffset());
            long limit = 10 + random.nextInt(60);
            for (int run = 0; run < 4; run++) {
                long start = expire(release, limit);
                assertTrue(start == 0 || log.logEndOffset() - start >= limit, "round " + round);
                if (random.nextBoolean()) {
                    log.deleteBelowLogStart();
                }
            }
            expired += log.logStartOffset() > 0 ? 1 : 0;
        }
        assertTrue(expired > 50, "retention ran in " + expired + " rounds");
    }

    @Test
    void otherCallersSeeTheTrueStates() throws IOException {
        local(0, 10, 15);
        copied(0, 10);
        RetentionShield shield = shield(Release.V4_0_2);
        assertEquals(remote, ImmutableList.copyOf(shield.list(partition, remote.iterator())));
        assertEquals(remote, ImmutableList.copyOf(shield.listEpoch(partition, remote.iterator())));
    }

    @Test
    void theGaugesOfALogThatWasMovedAwayAreNotBelieved() throws IOException {
        local(0, 10, 15);
        log.raiseCopied(9);
        assertEquals(9, new CopiedOffsets(new LogDirs(Optional.of(logDir))).atLeast(partition.topicPartition()));
        Path other = Files.createDirectories(logDir.resolve("other").resolve(partition.topicPartition().toString())).getParent();
        assertEquals(-1, new CopiedOffsets(new LogDirs(Optional.of(other))).atLeast(partition.topicPartition()));
    }

    @Test
    void aLogThatIsNoLongerTieredHasNothingCopied() throws IOException {
        local(0, 10, 15);
        log.raiseCopied(9);
        new CopiedOffsets(new LogDirs(Optional.of(logDir))).unset(partition.topicPartition());
        assertEquals(15, log.onlyLocalSize(false));
    }

    @Test
    void aReleaseThatIsNotApacheKafkasIsTakenForAnOldOne() {
        assertTrue(KafkaRelease.running().isAtLeast(4, 0));
        assertTrue(new KafkaRelease("4.10.0-SNAPSHOT").isAtLeast(4, 4));
        assertFalse(new KafkaRelease("7.9.1-ccs").isAtLeast(4, 0));
        assertFalse(new KafkaRelease("unknown").isAtLeast(4, 0));
    }

    /** Runs the task once, and returns the log start offset. */
    private long expire(Release release, long limit) {
        new RLMExpirationTask(release).run(limit);
        return log.logStartOffset();
    }

    private RetentionShield shield(Release release) {
        LogDirs logDirs = new LogDirs(Optional.of(logDir));
        return new RetentionShield(logDirs, new CopiedOffsets(logDirs), release.named());
    }

    private void local(long... bounds) throws IOException {
        log = new UnifiedLog(logDir, partition.topicPartition(), LongStream.of(bounds).boxed().toList());
    }

    private void copied(long... bounds) {
        for (int index = 1; index < bounds.length; index++) {
            remote.add(segment(bounds[index - 1], bounds[index] - 1, COPY_SEGMENT_FINISHED, 0));
        }
        remote.sort(Comparator.comparingLong(RemoteLogSegmentMetadata::startOffset));
    }

    private RemoteLogSegmentMetadata segment(long start, long end, RemoteLogSegmentState state, int epoch) {
        return new RemoteLogSegmentMetadata(new RemoteLogSegmentId(partition, Uuid.randomUuid()), start, end, 0, 1, 0,
                (int) (end - start + 1), Optional.empty(), state, Map.of(epoch, start));
    }

    private static long[] bounds(Random random, long first, long atLeast) {
        LongStream.Builder bounds = LongStream.builder().add(first);
        for (long next = first; next < atLeast;) {
            next += 1 + random.nextInt(8);
            bounds.add(next);
        }
        return bounds.build().toArray();
    }

    /** The arithmetic of Kafka's task. */
    private class UnshieldedTask {
        private final Release release;

        UnshieldedTask(Release release) {
            this.release = release;
        }

        Iterator<RemoteLogSegmentMetadata> list() {
            return remote.iterator();
        }

        Iterator<RemoteLogSegmentMetadata> listEpoch() {
            return remote.stream().filter(segment -> segment.segmentLeaderEpochs().containsKey(0)).iterator();
        }

        void run(long limit) {
            long listedSize = size(list());
            long localSize = log.onlyLocalSize(release != Release.V4_4_0);
            afterMeasuring.run();
            long logStart = log.logStartOffset();
            // Since 4.3 the task uses the first listing, once it has found all segments to be in the lineage.
            long excess = localSize + (release.compareTo(Release.V4_3_1) >= 0 ? listedSize : size(listEpoch())) - limit;
            List<RemoteLogSegmentId> deleted = new ArrayList<>();
            for (RemoteLogSegmentMetadata segment : ImmutableList.copyOf(listEpoch())) {
                if (segment.endOffset() >= logStart) {
                    excess -= segment.segmentSizeInBytes();
                    if (excess < 0) {
                        break;
                    }
                    log.raiseLogStart(segment.endOffset() + 1);
                }
                deleted.add(segment.remoteLogSegmentId());
            }
            remote.removeIf(segment -> deleted.contains(segment.remoteLogSegmentId()));
        }

        private long size(Iterator<RemoteLogSegmentMetadata> segments) {
            return ImmutableList.copyOf(segments).stream()
                    .filter(segment -> segment.state() == COPY_SEGMENT_FINISHED || (release == Release.V3_9_2 && segment.state() == DELETE_SEGMENT_STARTED))
                    .mapToLong(RemoteLogSegmentMetadata::segmentSizeInBytes).sum();
        }
    }

    /** The same behind the shield, which knows it by this name. */
    private final class RLMExpirationTask extends UnshieldedTask {
        private final RetentionShield shield;

        RLMExpirationTask(Release release) {
            super(release);
            shield = shield(release);
        }

        @Override
        Iterator<RemoteLogSegmentMetadata> list() {
            return shield.list(partition, super.list());
        }

        @Override
        Iterator<RemoteLogSegmentMetadata> listEpoch() {
            return shield.listEpoch(partition, super.listEpoch());
        }
    }
}
