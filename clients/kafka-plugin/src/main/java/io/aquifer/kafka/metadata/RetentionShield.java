package io.aquifer.kafka.metadata;

import static org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState.COPY_SEGMENT_FINISHED;
import static org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState.COPY_SEGMENT_STARTED;
import static org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState.DELETE_SEGMENT_STARTED;

import com.google.common.collect.Iterators;
import io.aquifer.kafka.broker.CopiedOffsets;
import io.aquifer.kafka.broker.KafkaCaller;
import io.aquifer.kafka.broker.KafkaMetrics;
import io.aquifer.kafka.broker.KafkaRelease;
import io.aquifer.kafka.broker.LocalReplica;
import io.aquifer.kafka.broker.LogDirs;
import java.io.IOException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentId;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadataUpdate;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Keeps Kafka's expiration task from deleting records within {@code retention.bytes}.
 *
 * <p>The task adds the finished remote segments to the local segments above the log's highest copied offset. That offset is unset
 * after a restart or a move to another disk (KAFKA-20732), old on a former follower, and behind while a copy finishes, so the same
 * records count twice. They also do if two leaders have copied them, and deleted records count until their segments are gone.
 *
 * <p>The task does not count an unfinished copy, but expires it like any other segment. So it is shown as finished only segments
 * that share no offset with each other or with the local segments that it counts, and the rest as unfinished. Its total is then never
 * too high, whenever the other tasks run, and retention needs none of them. Other callers see the true states. Thread-safe.
 */
final class RetentionShield {
    private static final Logger LOG = LoggerFactory.getLogger(RetentionShield.class);

    /**
     * What one run of the task may count, which is decided before it measures the local log.
     *
     * @param firstCountedLocal no local segment below this offset is counted; -1 if the replica cannot be read.
     */
    private record Run(TopicIdPartition partition, long logStart, long firstCountedLocal, Set<RemoteLogSegmentId> counted) {
    }

    private final LogDirs logDirs;
    private final CopiedOffsets copiedOffsets;
    private final boolean countsDeletions;
    private final boolean countsSegmentAtCopiedOffset;
    /** A cancelled task may still be running beside its successor. */
    private final ThreadLocal<Run> runs = new ThreadLocal<>();

    RetentionShield(LogDirs logDirs, CopiedOffsets copiedOffsets, KafkaRelease release) {
        this.logDirs = logDirs;
        this.copiedOffsets = copiedOffsets;
        countsDeletions = !release.isAtLeast(4, 0);
        countsSegmentAtCopiedOffset = !release.isAtLeast(4, 4);
    }

    /** Adapts the listing of all segments, by start offset, with which each run of the task begins. */
    Iterator<RemoteLogSegmentMetadata> list(TopicIdPartition partition, Iterator<RemoteLogSegmentMetadata> listed) {
        if (!listed.hasNext() || !KafkaCaller.isExpiration()) {
            return listed;
        }
        List<RemoteLogSegmentMetadata> segments = new ArrayList<>();
        listed.forEachRemaining(segments::add);
        Run run = begin(partition, segments);
        runs.set(run);
        return Iterators.transform(segments.iterator(), segment -> shown(run, segment));
    }

    /** Adapts the listing of a leader epoch, from which the task chooses what to delete. */
    Iterator<RemoteLogSegmentMetadata> listEpoch(TopicIdPartition partition, Iterator<RemoteLogSegmentMetadata> listed) {
        if (!KafkaCaller.isExpiration()) {
            return listed;
        }
        Run run = Optional.ofNullable(runs.get()).filter(last -> last.partition().equals(partition)).orElseGet(() -> unknown(partition));
        Iterator<RemoteLogSegmentMetadata> segments = Iterators.transform(listed, segment -> shown(run, segment));
        long logStart = logStart(partition.topicPartition(), run.logStart());
        if (logStart == run.logStart() && logStart <= run.firstCountedLocal()) {
            return segments;
        }
        // The total includes records below the log start, and others would be deleted in their place. This ends with the next run,
        // when the copied offset is set, or when local retention removes those records.
        LOG.debug("Retention of {} waits, because Kafka counts records below the log start offset {}", partition, logStart);
        return Iterators.filter(segments, segment -> segment.endOffset() < logStart || segment.state() == DELETE_SEGMENT_STARTED);
    }

    private Run begin(TopicIdPartition partition, List<RemoteLogSegmentMetadata> segments) {
        long copied = copiedOffsets.atLeast(partition.topicPartition());
        Optional<LocalReplica> readable = replica(partition.topicPartition());
        if (readable.isEmpty()) {
            return unknown(partition);
        }
        LocalReplica replica = readable.get();
        long logStart = logStart(partition.topicPartition(), replica.logStart());
        // If the active segment begins below the copied offset, Kafka counts only segments that are yet to be rolled.
        long firstCountedLocal = Optional.ofNullable(replica.segments().ceilingKey(countsSegmentAtCopiedOffset ? copied : copied + 1))
                .orElse(Math.max(copied + 1, logStart));
        Set<RemoteLogSegmentId> counted = new HashSet<>();
        long countedEnd = -1;
        for (RemoteLogSegmentMetadata segment : segments) {
            if (segment.state() == COPY_SEGMENT_FINISHED && segment.startOffset() > countedEnd && segment.endOffset() >= logStart
                    && segment.endOffset() < firstCountedLocal && isInLineage(segment, replica)) {
                counted.add(segment.remoteLogSegmentId());
                countedEnd = segment.endOffset();
            }
        }
        return new Run(partition, logStart, firstCountedLocal, counted);
    }

    private RemoteLogSegmentMetadata shown(Run run, RemoteLogSegmentMetadata segment) {
        boolean wouldCount = segment.state() == COPY_SEGMENT_FINISHED || (countsDeletions && segment.state() == DELETE_SEGMENT_STARTED);
        if (!wouldCount || run.counted().contains(segment.remoteLogSegmentId())) {
            return segment;
        }
        return segment.createWithUpdates(new RemoteLogSegmentMetadataUpdate(
                segment.remoteLogSegmentId(), segment.eventTimestampMs(), segment.customMetadata(), COPY_SEGMENT_STARTED, segment.brokerId()));
    }

    private Optional<LocalReplica> replica(TopicPartition partition) {
        Optional<Path> folder = logDirs.folder(partition);
        try {
            return folder.isEmpty() ? Optional.empty() : Optional.of(LocalReplica.read(folder.get()));
        } catch (IOException error) {
            LOG.debug("{} has no readable replica, as during its move: {}", partition, error.getMessage());
            return Optional.empty();
        }
    }

    /** Logs that have the same leader epoch at an offset are equal up to it. */
    private static boolean isInLineage(RemoteLogSegmentMetadata segment, LocalReplica replica) {
        Map.Entry<Long, Integer> epoch = replica.epochsByStart().floorEntry(segment.endOffset());
        return epoch != null && epoch.getValue().equals(segment.segmentLeaderEpochs().lastKey());
    }

    private static long logStart(TopicPartition partition, long otherwise) {
        return KafkaMetrics.ofLog("LogStartOffset", partition).orElse(otherwise);
    }

    private static Run unknown(TopicIdPartition partition) {
        return new Run(partition, 0, -1, Set.of());
    }
}
