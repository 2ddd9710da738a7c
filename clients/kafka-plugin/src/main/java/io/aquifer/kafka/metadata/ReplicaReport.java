package io.aquifer.kafka.metadata;

import static aquifer.metadata.v1.KafkaClusterServiceOuterClass.KafkaTask.KAFKA_TASK_COPY;
import static aquifer.metadata.v1.KafkaClusterServiceOuterClass.KafkaTask.KAFKA_TASK_EXPIRATION;

import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportedFailure;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportedLog;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportedReplica;
import io.aquifer.kafka.broker.KafkaMetrics;
import io.aquifer.kafka.broker.LocalReplica;
import io.aquifer.kafka.broker.LogDirs;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.BasicFileAttributes;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;

/** Measures one replica, for as long as it keeps its role. Only the reporter's thread uses it. */
final class ReplicaReport {
    private static final String OUTSIDE = "Kafka's copy task fails outside the plugin; find `Error occurred while copying`"
            + " or `Custom metadata size` in the broker's log";
    private static final int LATEST_EPOCHS = 64;
    private static final long FUTURE_MS = 3_600_000;

    private final TopicIdPartition partition;
    private final boolean isLeader;
    private final PartitionView view;
    private final GapGuard guard;
    private final long assignedNanos = System.nanoTime();
    private long highest = -1;
    private long copyErrors;
    private int unexplained;
    private long unexplainedNanos;
    private ReportedLog last;

    ReplicaReport(TopicIdPartition partition, boolean isLeader, PartitionView view, GapGuard guard) {
        this.partition = partition;
        this.isLeader = isLeader;
        this.view = view;
        this.guard = guard;
        copyErrors = KafkaMetrics.copyErrors(partition.topic());
    }

    /** The guard of its queries. */
    GapGuard guard() {
        return guard;
    }

    /**
     * The replica now.
     *
     * @param failures those that the two managers have recorded.
     * @param isExplained the managers have seen a copy of the topic fail, which Kafka's count of errors includes.
     */
    ReportedReplica measure(LogDirs logDirs, List<ReportedFailure> failures, boolean isExplained) {
        TopicPartition named = partition.topicPartition();
        ReportedReplica.Builder replica = ReportedReplica.newBuilder().setPartition(named.partition())
                .setDiskBytes(KafkaMetrics.ofLog("Size", named).orElse(0))
                .setLogEndOffset(KafkaMetrics.ofLog("LogEndOffset", named).orElse(0))
                .setLoadingMs(view.isReady() ? 0 : 1 + millisSince(assignedNanos));
        Optional<Path> folder = isLeader ? logDirs.folder(named) : Optional.empty();
        try {
            last = folder.isEmpty() ? null : log(LocalReplica.read(folder.get()), replica.getLogEndOffset());
        } catch (IOException error) {
            // Kafka has just deleted a segment, or moves the replica. The last figures stand.
        }
        if (last != null) {
            replica.setLed(last);
            unexplainedFailure(last, isExplained).ifPresent(replica::addFailures);
        }
        failures.stream().filter(this::matters).forEach(replica::addFailures);
        return replica.build();
    }

    private ReportedLog log(LocalReplica files, long logEnd) throws IOException {
        TopicPartition named = partition.topicPartition();
        long logStart = KafkaMetrics.ofLog("LogStartOffset", named).orElse(files.logStart());
        long active = files.segments().lastKey();
        ReportedLog.Builder log = ReportedLog.newBuilder()
                .setLeaderEpoch(files.epochsByStart().isEmpty() ? 0 : files.epochsByStart().lastEntry().getValue())
                .setLogStartOffset(logStart)
                .setLocalLogStartOffset(Math.max(logStart, files.localStart()))
                .setLastStableOffset(Math.max(logStart, logEnd - KafkaMetrics.unstableOffsets(named)))
                .setActiveOffset(active);
        long next = active;
        for (Map.Entry<Long, Path> segment : files.segments().headMap(active, false).descendingMap().entrySet()) {
            Map.Entry<Long, Integer> epoch = files.epochsByStart().floorEntry(next - 1);
            if (!view.isReady() || next <= logStart || epoch == null || view.find(epoch.getValue(), next - 1).isPresent()) {
                break;
            }
            BasicFileAttributes file = Files.readAttributes(segment.getValue(), BasicFileAttributes.class);
            log.setCopyLagBytes(log.getCopyLagBytes() + file.size()).setCopyLagSegments(log.getCopyLagSegments() + 1)
                    .setCopyLagMs(Math.max(0, System.currentTimeMillis() - file.lastModifiedTime().toMillis()));
            next = segment.getKey();
        }
        log.setHighestRemoteOffset(next > logStart && view.isReady() ? next - 1 : -1)
                .setLocalOnlyBytes(log.getCopyLagBytes() + Files.size(files.segments().get(active)));
        // Read replicas learn from them that an unclean election has given up tiered records.
        Long from = view.isReady() ? files.epochsByStart().floorKey(next - 1) : null;
        files.epochsByStart().tailMap(from == null ? 0 : from, true).descendingMap().entrySet().stream().limit(LATEST_EPOCHS)
                .forEach(each -> log.putLatestEpochs(each.getValue(), each.getKey()));
        if (view.hasLeft(files)) {
            files.epochsByStart().forEach((start, epoch) -> log.putDivergedLineage(epoch, start));
        }
        KafkaMetrics.newestActiveTimestamp(named).stream().filter(timestamp -> timestamp > System.currentTimeMillis() + FUTURE_MS)
                .forEach(log::setFutureTimestampMs);
        try {
            if (view.isReady()) {
                guard.firstGap().filter(gap -> gap.end() > logStart)
                        .ifPresent(gap -> log.setGapStartOffset(Math.max(logStart, gap.start())).setGapEndOffset(gap.end()));
            }
        } catch (RemoteStorageException error) {
            // The report is about to fail for the same reason.
        }
        return log.build();
    }

    /** Kafka counts errors by topic, so they are attributed to the partitions that have a segment to copy and make no progress. */
    private Optional<ReportedFailure> unexplainedFailure(ReportedLog log, boolean isExplained) {
        long errors = KafkaMetrics.copyErrors(partition.topic());
        if (isExplained || log.getCopyLagSegments() == 0 || log.getHighestRemoteOffset() != highest) {
            unexplained = 0;
        } else if (errors > copyErrors && unexplained++ == 0) {
            unexplainedNanos = System.nanoTime();
        }
        copyErrors = errors;
        highest = log.getHighestRemoteOffset();
        return unexplained == 0 ? Optional.empty() : Optional.of(ReportedFailure.newBuilder().setTask(KAFKA_TASK_COPY).setCount(unexplained)
                .setForMs(millisSince(unexplainedNanos)).setReason("INTERNAL").setError(OUTSIDE).build());
    }

    /** Whether the failed work is still pending. Another broker may have completed it. */
    private boolean matters(ReportedFailure failure) {
        if (failure.getTask() == KAFKA_TASK_COPY) {
            return last != null && last.getCopyLagSegments() > 0;
        }
        if (failure.getTask() == KAFKA_TASK_EXPIRATION) {
            return last != null && view.list().stream().anyMatch(each ->
                    each.state() != RemoteLogSegmentState.COPY_SEGMENT_FINISHED || each.endOffset() < last.getLogStartOffset());
        }
        return failure.getOffset() >= KafkaMetrics.ofLog("LogStartOffset", partition.topicPartition()).orElse(0);
    }

    private static long millisSince(long nanos) {
        return TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - nanos);
    }
}
