package io.aquifer.kafka.metadata;

import static aquifer.metadata.v1.KafkaClusterServiceOuterClass.KafkaTask.KAFKA_TASK_COPY;
import static aquifer.metadata.v1.KafkaClusterServiceOuterClass.KafkaTask.KAFKA_TASK_EXPIRATION;

import aquifer.metadata.v1.KafkaClusterServiceOuterClass.KafkaTask;
import aquifer.metadata.v1.RemoteLogMetadataServiceGrpc;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.AddRemoteLogSegmentMetadataRequest;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.PutRemotePartitionDeleteMetadataRequest;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.UpdateRemoteLogSegmentMetadataRequest;
import com.google.common.collect.ConcurrentHashMultiset;
import com.google.common.collect.Multiset;
import io.aquifer.kafka.background.Worker;
import io.aquifer.kafka.config.Property;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.convert.Segments;
import io.aquifer.kafka.convert.StorageErrors;
import io.aquifer.kafka.rpc.Caller;
import io.aquifer.kafka.rpc.RpcException;
import io.aquifer.kafka.storage.StorageLink;
import io.aquifer.kafka.telemetry.Failures;
import io.aquifer.kafka.telemetry.Operation;
import io.aquifer.kafka.telemetry.Subject;
import io.aquifer.kafka.telemetry.Telemetry;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadataUpdate;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState;
import org.apache.kafka.server.log.remote.storage.RemotePartitionDeleteMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;

/** Writes metadata; a future is complete when the service has it and this broker's own view shows it. */
final class MetadataWrites implements AutoCloseable {
    private static final String CLOSED = "the metadata manager is closed";
    /** The services know this text. */
    private static final String ANOTHER_PLUGIN = "copied by another plugin";

    /** One call of the service. */
    @FunctionalInterface
    private interface Write {
        void run(Operation operation) throws RpcException;
    }

    /** A queued write, whose future always completes. */
    private record Turn(Runnable call, CompletableFuture<Void> written) implements Runnable {
        @Override
        public void run() {
            call.run();
        }
    }

    private final Caller caller;
    private final TopicClaims claims;
    private final PartitionViews views;
    private final ExecutorService executor;
    private final Telemetry telemetry;
    private final Settings settings;
    private final long visibleWaitMs;
    private final Failures failures = new Failures();
    private final Multiset<TopicIdPartition> inFlight = ConcurrentHashMultiset.create();

    MetadataWrites(Caller caller, TopicClaims claims, PartitionViews views, Telemetry telemetry, Settings settings) {
        this.caller = caller;
        this.claims = claims;
        this.views = views;
        this.executor = Executors.newFixedThreadPool(settings.number(Property.WRITES_AT_ONCE), Worker.threads("aquifer-metadata-write"));
        this.settings = settings;
        this.telemetry = telemetry;
        this.visibleWaitMs = settings.number(Property.VISIBLE_WAIT_MS);
    }

    /** The writes that the service refused or did not answer, or that the view did not show in time. */
    Failures failures() {
        return failures;
    }

    /** Whether a write of the partition is queued or waits for its response. */
    boolean isInFlight(TopicIdPartition partition) {
        return inFlight.contains(partition);
    }

    CompletableFuture<Void> add(RemoteLogSegmentMetadata metadata) {
        var request = AddRemoteLogSegmentMetadataRequest.newBuilder().setMetadata(Segments.toProto(metadata)).build();
        var wanted = VisibilityWaits.Wanted.segment(metadata.remoteLogSegmentId().id(), metadata.state());
        return write("addMetadata", metadata.topicIdPartition(), Subject.of(metadata.remoteLogSegmentId()), wanted, operation ->
                caller.unary(operation, null, RemoteLogMetadataServiceGrpc.getAddRemoteLogSegmentMetadataMethod(), request));
    }

    CompletableFuture<Void> update(RemoteLogSegmentMetadataUpdate update) {
        boolean isForeign = update.state() == RemoteLogSegmentState.COPY_SEGMENT_FINISHED
                && StorageLink.find(settings).map(StorageLink::copiesToPrevious).orElse(settings.clusterId().isPresent());
        var request = UpdateRemoteLogSegmentMetadataRequest.newBuilder()
                .setUpdate(Segments.toProto(update).toBuilder().setReason(isForeign ? ANOTHER_PLUGIN : "")).build();
        var wanted = VisibilityWaits.Wanted.segment(update.remoteLogSegmentId().id(), update.state());
        return write("updateMetadata", update.topicIdPartition(), Subject.of(update.remoteLogSegmentId()), wanted, operation ->
                caller.unary(operation, null, RemoteLogMetadataServiceGrpc.getUpdateRemoteLogSegmentMetadataMethod(), request));
    }

    CompletableFuture<Void> delete(RemotePartitionDeleteMetadata deletion) {
        var request = PutRemotePartitionDeleteMetadataRequest.newBuilder()
                .setTopicIdPartition(Segments.toProto(deletion.topicIdPartition()))
                .setState(Segments.toProto(deletion.state()))
                .setEventTimestampMs(deletion.eventTimestampMs())
                .setBrokerId(deletion.brokerId())
                .build();
        var wanted = VisibilityWaits.Wanted.deletion(deletion.state());
        return write("deletePartition", deletion.topicIdPartition(), Subject.of(deletion.topicIdPartition()), wanted, operation ->
                caller.unary(operation, null, RemoteLogMetadataServiceGrpc.getPutRemotePartitionDeleteMetadataMethod(), request));
    }

    /** Cancels the writes in flight and fails the queued ones. */
    @Override
    public void close() {
        for (Runnable waiting : executor.shutdownNow()) {
            if (waiting instanceof Turn turn) {
                turn.written().completeExceptionally(new RemoteStorageException(CLOSED));
            }
        }
    }

    private CompletableFuture<Void> write(
            String name, TopicIdPartition partition, Subject subject, VisibilityWaits.Wanted wanted, Write call) {
        PartitionView view = views.view(partition).orElse(null);
        if (view == null) {
            return CompletableFuture.failedFuture(new RemoteStorageException(partition + " is not assigned to this broker"));
        }
        CompletableFuture<Void> written = new CompletableFuture<>();
        boolean isCopy = wanted.segmentState() == RemoteLogSegmentState.COPY_SEGMENT_STARTED
                || wanted.segmentState() == RemoteLogSegmentState.COPY_SEGMENT_FINISHED;
        KafkaTask task = isCopy ? KAFKA_TASK_COPY : KAFKA_TASK_EXPIRATION;
        Optional<SegmentWatch.Failure> unwatched = view.failure();
        if (wanted.segmentState() == RemoteLogSegmentState.COPY_SEGMENT_STARTED && unwatched.isPresent()) {
            // The copy would hold one of Kafka's few threads while it waited in vain for its own write.
            return CompletableFuture.failedFuture(failures.failed(partition, task,
                    new RemoteStorageException("the segment metadata of " + partition + " cannot be watched: " + unwatched.get().text())));
        }
        inFlight.add(partition);
        written.whenComplete((nothing, error) -> inFlight.remove(partition));
        try {
            executor.execute(new Turn(() -> run(name, partition, subject, task, call, written), written));
        } catch (RejectedExecutionException error) {
            written.completeExceptionally(new RemoteStorageException(CLOSED));
        }
        return written
                .thenCompose(nothing -> shown(view, partition, wanted))
                .thenRun(() -> failures.succeeded(partition, task))
                .exceptionallyCompose(error -> CompletableFuture.failedFuture(readable(name, partition, subject, task, error)));
    }

    private void run(String name, TopicIdPartition partition, Subject subject, KafkaTask task, Write call, CompletableFuture<Void> written) {
        try (Operation operation = telemetry.begin(name, subject)) {
            try {
                claims.require(operation, partition);
                call.run(operation);
                written.complete(null);
            } catch (RpcException | RuntimeException error) {
                written.completeExceptionally(operation.failed(failures.failed(partition, task, error)));
            }
        }
    }

    private CompletableFuture<Void> shown(PartitionView view, TopicIdPartition partition, VisibilityWaits.Wanted wanted) {
        view.await(wanted);
        if (views.view(partition).orElse(null) != view) {
            view.stop(partition + " is no longer assigned to this broker");
        }
        return wanted.future().orTimeout(visibleWaitMs, TimeUnit.MILLISECONDS);
    }

    private RemoteStorageException readable(String name, TopicIdPartition partition, Subject subject, KafkaTask task, Throwable error) {
        Throwable cause = error instanceof CompletionException && error.getCause() != null ? error.getCause() : error;
        if (cause instanceof TimeoutException) {
            return failures.failed(partition, task, new RemoteStorageException(name + " of " + subject
                    + " did not appear in this broker's cache within " + visibleWaitMs + " ms; the write may have succeeded"));
        }
        return StorageErrors.of(name + " of " + subject, cause);
    }
}
