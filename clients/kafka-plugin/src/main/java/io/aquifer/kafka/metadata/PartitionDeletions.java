package io.aquifer.kafka.metadata;

import aquifer.common.v1.Segment;
import aquifer.metadata.v1.RemoteLogMetadataServiceGrpc;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.ListRemoteLogSegmentsRequest;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.UpdateRemoteLogSegmentMetadataRequest;
import io.aquifer.kafka.background.Spool;
import io.aquifer.kafka.background.Worker;
import io.aquifer.kafka.broker.KafkaCaller.Deletion;
import io.aquifer.kafka.broker.KafkaMetrics;
import io.aquifer.kafka.broker.LogDirs;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.convert.Segments;
import io.aquifer.kafka.rpc.Caller;
import io.aquifer.kafka.rpc.RpcException;
import io.aquifer.kafka.storage.StorageLink;
import io.aquifer.kafka.telemetry.Failures;
import io.aquifer.kafka.telemetry.Operation;
import io.aquifer.kafka.telemetry.Telemetry;
import io.grpc.Status.Code;
import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.Predicate;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadataUpdate;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Deletes the remote data of partitions in the background, in place of Kafka, which would do it on its metadata thread.
 *
 * <p>Tiering may be enabled again before that is done, and Kafka then relies on the segments that are left. So a deletion goes on only
 * while the broker is caught up with the cluster and has not been assigned the partition again, and it takes the newest segments first.
 * Kafka copies those again, and expires the old ones itself. Thread-safe.
 */
final class PartitionDeletions implements AutoCloseable {
    private static final Logger LOG = LoggerFactory.getLogger(PartitionDeletions.class);
    private static final String FILE = "aquifer-partition-deletions";
    private static final Duration IDLE = Duration.ofMinutes(1);
    private static final Duration SOON = Duration.ofMillis(200);

    /** One entry of the spool. */
    private record Wish(TopicIdPartition partition, Deletion cause, long timestampMs) {
        static Wish parse(String entry) {
            String[] words = entry.split(" ");
            return new Wish(
                    new TopicIdPartition(Uuid.fromString(words[0]), Integer.parseInt(words[2]), words[1]),
                    Deletion.valueOf(words[3]), Long.parseLong(words[4]));
        }

        String entry() {
            return partition.topicId() + " " + partition.topic() + " " + partition.partition() + " " + cause + " " + timestampMs;
        }
    }

    /** A start of a deletion that was sent, and that the service has neither confirmed nor refused. */
    private record Mark(Wish wish, RemoteLogSegmentMetadata segment, CompletableFuture<Void> settled) {
    }

    private final Caller caller;
    private final TopicClaims claims;
    private final Predicate<TopicIdPartition> isBeingWritten;
    private final Telemetry telemetry;
    private final Settings settings;
    private final LogDirs logDirs;
    private final Spool spool;
    private final Worker worker = new Worker("aquifer-partition-deletions", this::pass);
    private final Map<TopicIdPartition, Wish> wishes = new LinkedHashMap<>();
    private final Set<Wish> marked = new HashSet<>();
    private Mark unsettled;
    private volatile boolean hasNewWish;
    private volatile String lastError = "";

    /** Resumes those of the broker's last run. */
    PartitionDeletions(
            Caller caller, TopicClaims claims, Predicate<TopicIdPartition> isBeingWritten, Telemetry telemetry, Settings settings, LogDirs logDirs) {
        this.caller = caller;
        this.claims = claims;
        this.isBeingWritten = isBeingWritten;
        this.telemetry = telemetry;
        this.settings = settings;
        this.logDirs = logDirs;
        spool = new Spool(FILE, logDirs.all());
        spool.entries().stream().map(Wish::parse).forEach(this::keep);
        worker.start();
    }

    /** Records a deletion, without a remote call. */
    synchronized void defer(TopicIdPartition partition, Deletion cause) {
        Wish wish = new Wish(partition, cause, System.currentTimeMillis());
        spool.add(wish.entry());
        keep(wish);
        hasNewWish = true;
        worker.wake();
    }

    /** Ends the deletion of a partition that is tiered again. The future completes when it can no longer change a readable segment. */
    synchronized CompletableFuture<Void> cancel(TopicIdPartition partition) {
        Wish wish = wishes.get(partition);
        if (wish != null) {
            LOG.info("{} is tiered again, so Kafka takes over the segments that are not deleted yet", partition);
            drop(wish);
            worker.wake();
        }
        return unsettled != null && unsettled.wish.partition.equals(partition) ? unsettled.settled : CompletableFuture.completedFuture(null);
    }

    /** Partitions that are not deleted yet. */
    synchronized int count() {
        return wishes.size();
    }

    /** Why the last pass left some; empty if it did not fail. */
    String lastError() {
        return lastError;
    }

    @Override
    public void close() {
        worker.close();
        spool.sync();
    }

    private Duration pass() throws Exception {
        spool.sync();
        hasNewWish = false;
        if (!KafkaMetrics.isRunning()) {
            return count() == 0 ? IDLE : SOON;
        }
        try {
            settle();
            // Marks first: once the metadata service has them, storage finishes the work even if this broker is lost.
            Exception ofMarks = forEach(wish -> !marked.contains(wish), this::mark);
            Exception ofObjects = forEach(wish -> marked.contains(wish) && !hasNewWish, this::delete);
            if (ofMarks != null || ofObjects != null) {
                throw ofMarks != null ? ofMarks : ofObjects;
            }
        } catch (Exception error) {
            lastError = Failures.textOf(error);
            throw error;
        } finally {
            spool.sync();
        }
        lastError = "";
        return count() == 0 ? IDLE : SOON;
    }

    private interface Step {
        void run(Wish wish) throws RpcException, RemoteStorageException, IOException;
    }

    /** Returns the last failure. */
    private Exception forEach(Predicate<Wish> isDue, Step step) throws RpcException {
        List<Wish> all;
        synchronized (this) {
            all = List.copyOf(wishes.values());
            marked.retainAll(new HashSet<>(all));
        }
        Exception failure = null;
        for (Wish wish : all) {
            try {
                if (isDue.test(wish) && !Thread.currentThread().isInterrupted()) {
                    step.run(wish);
                }
            } catch (RpcException | RemoteStorageException | IOException error) {
                failure = error;
                lastError = Failures.textOf(error);
                settle();
            }
        }
        return failure;
    }

    private void mark(Wish wish) throws RpcException, IOException {
        if (isBeingWritten.test(wish.partition)) {
            return;
        }
        List<RemoteLogSegmentMetadata> segments = list(wish);
        Collections.reverse(segments);
        for (RemoteLogSegmentMetadata each : segments) {
            if (wish.cause == Deletion.TIERING_DISABLED && isLaterCopy(wish, each)) {
                abandon(wish, "broker " + each.brokerId() + " has copied a segment since");
                return;
            }
        }
        for (RemoteLogSegmentMetadata each : segments) {
            if (each.state() != RemoteLogSegmentState.DELETE_SEGMENT_STARTED) {
                if (!KafkaMetrics.isRunning() || !mayMark(wish, each)) {
                    return;
                }
                settle();
            }
        }
        marked.add(wish);
    }

    private boolean isLaterCopy(Wish wish, RemoteLogSegmentMetadata segment) {
        return segment.state() != RemoteLogSegmentState.DELETE_SEGMENT_STARTED && segment.eventTimestampMs() > wish.timestampMs
                && segment.brokerId() != settings.brokerNumber().orElse(-1);
    }

    private boolean mayMark(Wish wish, RemoteLogSegmentMetadata segment) throws IOException {
        // Only a broker with the replica would learn that tiering is enabled again.
        if (wish.cause == Deletion.TIERING_DISABLED && !logDirs.serves(wish.partition)) {
            abandon(wish, "this broker no longer serves it");
        }
        synchronized (this) {
            if (wish.equals(wishes.get(wish.partition))) {
                unsettled = new Mark(wish, segment, new CompletableFuture<>());
            }
            return unsettled != null;
        }
    }

    /** Sends the unsettled mark. Without a response it may still take effect, so it stays unsettled. */
    private void settle() throws RpcException {
        Mark mark = unsettled;
        if (mark == null) {
            return;
        }
        RpcException refusal = null;
        try {
            update(mark.wish, mark.segment, RemoteLogSegmentState.DELETE_SEGMENT_STARTED);
        } catch (RpcException error) {
            if (error.code() != Code.FAILED_PRECONDITION && error.code() != Code.INVALID_ARGUMENT && !error.isNotFound()) {
                throw error;
            }
            refusal = error;
        }
        synchronized (this) {
            unsettled = null;
        }
        mark.settled.complete(null);
        if (refusal != null) {
            throw refusal;
        }
    }

    private void delete(Wish wish) throws RpcException, RemoteStorageException {
        List<RemoteLogSegmentMetadata> segments = list(wish);
        for (RemoteLogSegmentMetadata each : segments) {
            if (each.state() != RemoteLogSegmentState.DELETE_SEGMENT_STARTED) {
                // A write that had timed out.
                marked.remove(wish);
                return;
            }
            if (hasNewWish || !isWanted(wish)) {
                return;
            }
            StorageLink.find(settings).orElseThrow(() -> new RemoteStorageException("the storage manager is not Aquifer's")).delete(each);
            update(wish, each, RemoteLogSegmentState.DELETE_SEGMENT_FINISHED);
        }
        if (segments.isEmpty() && drop(wish)) {
            LOG.info("The remote data of {} is deleted", wish.partition);
        }
    }

    /** By start offset; none if the topic is another cluster's. */
    private List<RemoteLogSegmentMetadata> list(Wish wish) throws RpcException {
        List<RemoteLogSegmentMetadata> found = new ArrayList<>();
        var request = ListRemoteLogSegmentsRequest.newBuilder().setTopicIdPartition(Segments.toProto(wish.partition)).build();
        try (Operation operation = telemetry.begin("listSegments", wish.partition.toString())) {
            try {
                claims.require(operation, wish.partition);
                caller.all(operation, RemoteLogMetadataServiceGrpc.getListRemoteLogSegmentsMethod(), request)
                        .forEach(page -> page.getSegmentsList().stream().map(Segments::fromProto).forEach(found::add));
            } catch (RpcException error) {
                if (!error.isOfAnotherCluster()) {
                    throw operation.failed(error);
                }
                abandon(wish, error.getMessage());
            }
        }
        return found;
    }

    private void update(Wish wish, RemoteLogSegmentMetadata segment, RemoteLogSegmentState state) throws RpcException {
        int brokerId = settings.brokerNumber().orElse(segment.brokerId());
        Segment.RemoteLogSegmentMetadataUpdate.Builder update = Segments.toProto(new RemoteLogSegmentMetadataUpdate(
                segment.remoteLogSegmentId(), System.currentTimeMillis(), segment.customMetadata(), state, brokerId)).toBuilder();
        var request = UpdateRemoteLogSegmentMetadataRequest.newBuilder().setUpdate(update.setReason(wish.cause.name())).build();
        try (Operation operation = telemetry.begin("updateMetadata", segment.remoteLogSegmentId().toString())) {
            try {
                caller.unary(operation, null, RemoteLogMetadataServiceGrpc.getUpdateRemoteLogSegmentMetadataMethod(), request);
            } catch (RpcException error) {
                throw operation.failed(error);
            }
        }
    }

    private void abandon(Wish wish, String reason) {
        if (drop(wish)) {
            LOG.warn("The remote data of {} is not deleted: {}", wish.partition, reason);
        }
    }

    private synchronized void keep(Wish wish) {
        Wish before = wishes.put(wish.partition, wish);
        if (before != null && !before.equals(wish)) {
            spool.remove(before.entry());
        }
    }

    private synchronized boolean isWanted(Wish wish) {
        return wish.equals(wishes.get(wish.partition));
    }

    private synchronized boolean drop(Wish wish) {
        spool.remove(wish.entry());
        return wishes.remove(wish.partition, wish);
    }
}
