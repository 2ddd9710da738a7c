package io.aquifer.kafka.storage;

import static aquifer.metadata.v1.KafkaClusterServiceOuterClass.KafkaTask.KAFKA_TASK_COPY;
import static aquifer.metadata.v1.KafkaClusterServiceOuterClass.KafkaTask.KAFKA_TASK_EXPIRATION;
import static aquifer.metadata.v1.KafkaClusterServiceOuterClass.KafkaTask.KAFKA_TASK_READ;

import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportedReplica;
import aquifer.storage.v1.RemoteStorageServiceOuterClass.CopyLogSegmentDataResponse;
import com.google.common.base.Throwables;
import io.aquifer.kafka.background.Prefetcher;
import io.aquifer.kafka.broker.Bottlenecks;
import io.aquifer.kafka.broker.BrokerRack;
import io.aquifer.kafka.broker.KafkaCaller;
import io.aquifer.kafka.config.Property;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.convert.StorageErrors;
import io.aquifer.kafka.previous.PreviousManager;
import io.aquifer.kafka.previous.SegmentOwners;
import io.aquifer.kafka.rpc.InterruptGrace;
import io.aquifer.kafka.rpc.RpcException;
import io.aquifer.kafka.telemetry.Failures;
import io.aquifer.kafka.telemetry.Operation;
import io.aquifer.kafka.telemetry.Subject;
import io.aquifer.kafka.telemetry.Telemetry;
import io.grpc.Status.Code;
import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.Callable;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.server.log.remote.storage.LogSegmentData;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata.CustomMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState;
import org.apache.kafka.server.log.remote.storage.RemoteResourceNotFoundException;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;
import org.apache.kafka.server.log.remote.storage.RemoteStorageManager.IndexType;

/** The segments of the storage service and of a previous manager, as one store. Thread-safe. */
public final class SegmentStore implements StorageLink, AutoCloseable {
    private static final Duration FOREGROUND_WAIT = Duration.ofSeconds(2);
    /** Shorter, because a fetcher may start many replicas in a row, and retries by itself. */
    private static final Duration REPLICA_WAIT = Duration.ofMillis(500);

    private final StorageClient client;
    private final Telemetry telemetry;
    private final Optional<PreviousManager> previous;
    private final boolean copiesToPrevious;
    private final SegmentOwners owners;
    private final FailureThrottle throttle = new FailureThrottle();
    private final Failures failures = new Failures();
    private final Prefetcher prefetcher = new Prefetcher();
    private final Bottlenecks bottlenecks = new Bottlenecks();

    /** Starts connecting, and owns the previous manager from then on. */
    public SegmentStore(Settings settings, Optional<PreviousManager> previous) {
        this.previous = previous;
        copiesToPrevious = settings.flag(Property.PREVIOUS_COPY);
        client = new StorageClient(settings, bottlenecks::droppedStream);
        owners = new SegmentOwners(client);
        telemetry = new Telemetry(settings, MANAGER, this);
        client.showIn(telemetry);
        client.connect(BrokerRack.zone(settings));
    }

    /** The storage manager's traces and metrics. */
    public Telemetry telemetry() {
        return telemetry;
    }

    /** Copies the segment; when it returns, the data is readable. */
    public Optional<CustomMetadata> copy(RemoteLogSegmentMetadata segment, LogSegmentData data) throws RemoteStorageException {
        try (Operation operation = begin("copy", segment)) {
            try {
                Optional<CustomMetadata> custom = copiesToPrevious ? previous.orElseThrow().copy(segment, data) : copy(operation, segment, data);
                failures.succeeded(segment.topicIdPartition(), KAFKA_TASK_COPY);
                bottlenecks.copied();
                return custom;
            } catch (Exception error) {
                RemoteStorageException failure = operation.failed(StorageErrors.of("copying " + segment.remoteLogSegmentId(), error));
                throw throttle.shorten(failures.failed(segment.topicIdPartition(), KAFKA_TASK_COPY, failure));
            }
        }
    }

    /** Opens the segment; a null end means the end of the segment. */
    public InputStream fetch(RemoteLogSegmentMetadata segment, int start, Long endInclusive) throws RemoteStorageException {
        bottlenecks.reading();
        Operation operation = telemetry.beginFetch(Subject.of(segment));
        long startNanos = System.nanoTime();
        try {
            Optional<PreviousManager> owner = previousFor(operation, segment, true);
            InputStream stream = owner.isEmpty()
                    ? InterruptGrace.finished(client.fetch(operation, segment, start, endInclusive))
                    : owner.get().fetch(segment, start, endInclusive);
            if (owner.isPresent()) {
                operation.close();
            }
            bottlenecks.fetched();
            return throttle.wrap(startNanos, stream, error -> readFailed(segment, error));
        } catch (Exception error) {
            try (operation) {
                throw throttle.delay(startNanos, operation.failed(readFailed(segment, StorageErrors.of(
                        "fetching " + segment.remoteLogSegmentId() + " from position " + start, error))));
            }
        }
    }

    /** Like {@link #fetch}, for a thread that must not wait long. */
    public InputStream fetchPromptly(RemoteLogSegmentMetadata segment, int start, Long endInclusive) {
        long end = Math.min(segment.segmentSizeInBytes(), endInclusive == null ? Long.MAX_VALUE : endInclusive + 1);
        return new PrefetchedStream((first, last) ->
                prefetched("range " + first + "-" + last, segment, FOREGROUND_WAIT, () -> fetch(segment, first, (long) last)), start, end);
    }

    /**
     * Reads a whole index. A transaction index is only ever "not found" if its segment is proven to have none, because Kafka then
     * stores an empty one on its disk, and would show the aborted records even after a missing object has been restored.
     */
    public InputStream fetchIndex(RemoteLogSegmentMetadata segment, IndexType type) throws RemoteStorageException {
        bottlenecks.reading();
        try (Operation operation = telemetry.beginIndexRead(Subject.of(segment))) {
            operation.reading(type.name());
            long startNanos = System.nanoTime();
            Optional<byte[]> transactions;
            try {
                Optional<PreviousManager> owner = previousFor(operation, segment, true);
                if (type != IndexType.TRANSACTION) {
                    return owner.isPresent()
                            ? owner.get().fetchIndex(segment, type)
                            : InterruptGrace.finished(new ByteArrayInputStream(client.fetchIndex(operation, segment, type)));
                }
                transactions = InterruptGrace.finished(transactionIndex(operation, segment, owner));
            } catch (Exception error) {
                RemoteStorageException failure = readFailed(segment, operation.failed(StorageErrors.of(
                        "fetching the " + type + " index of " + segment.remoteLogSegmentId(), error)));
                boolean looksEmpty = type == IndexType.TRANSACTION && failure instanceof RemoteResourceNotFoundException;
                throw throttle.delay(startNanos, looksEmpty ? new RemoteStorageException(failure.getMessage(), failure) : failure);
            }
            bottlenecks.loadedIndexes(segment.remoteLogSegmentId().id());
            return new ByteArrayInputStream(transactions.orElseThrow(() ->
                    new RemoteResourceNotFoundException(segment.remoteLogSegmentId() + " has no transaction index")));
        }
    }

    /** Like {@link #fetchIndex}, for a thread that must not wait long. */
    public InputStream fetchIndexPromptly(RemoteLogSegmentMetadata segment, IndexType type) throws RemoteStorageException {
        return new ByteArrayInputStream(prefetchedIndex(segment, type, FOREGROUND_WAIT));
    }

    @Override
    public void prepareReplica(RemoteLogSegmentMetadata segment) throws RemoteStorageException {
        prefetchedIndex(segment, IndexType.LEADER_EPOCH, REPLICA_WAIT);
        prefetchedIndex(segment, IndexType.PRODUCER_SNAPSHOT, REPLICA_WAIT);
    }

    @Override
    public boolean lacksTransactionIndex(RemoteLogSegmentMetadata segment) throws RemoteStorageException {
        try (Operation operation = begin("checkTxnIndex", segment)) {
            try {
                return transactionIndex(operation, segment, previousFor(operation, segment, false)).map(index -> index.length == 0).orElse(true);
            } catch (Exception error) {
                throw operation.failed(StorageErrors.of("checking the transaction index of " + segment.remoteLogSegmentId(), error));
            }
        }
    }

    @Override
    public void delete(RemoteLogSegmentMetadata segment) throws RemoteStorageException {
        try (Operation operation = begin("delete", segment)) {
            try {
                Optional<PreviousManager> owner = previousFor(operation, segment, false);
                // A segment without a manifest may also be a failed copy of ours. The service deletes only its own objects.
                client.delete(operation, segment);
                if (owner.isPresent()) {
                    owner.get().delete(segment);
                }
                failures.succeeded(segment.topicIdPartition(), KAFKA_TASK_EXPIRATION);
            } catch (Exception error) {
                RemoteStorageException failure = operation.failed(StorageErrors.of("deleting " + segment.remoteLogSegmentId(), error));
                // Kafka may never repeat the clean-up of a failed copy, which is reported itself. Retention also sees
                // finished segments in this state.
                boolean isCleanUp = segment.state() == RemoteLogSegmentState.COPY_SEGMENT_STARTED && !KafkaCaller.isExpiration();
                throw throttle.shorten(isCleanUp ? failure : failures.failed(segment.topicIdPartition(), KAFKA_TASK_EXPIRATION, failure));
            }
        }
    }

    @Override
    public byte[] failures(TopicIdPartition partition) {
        return ReportedReplica.newBuilder().addAllFailures(failures.of(partition)).build().toByteArray();
    }

    @Override
    public byte[] network() {
        return client.network().toBuilder().addAllReachedLimits(bottlenecks.measure()).build().toByteArray();
    }

    @Override
    public boolean hasPrevious() {
        return previous.isPresent();
    }

    @Override
    public boolean copiesToPrevious() {
        return copiesToPrevious;
    }

    /** Closes all connections; calls in flight fail. */
    @Override
    public void close() {
        prefetcher.close();
        client.close();
        previous.ifPresent(PreviousManager::close);
        telemetry.close();
    }

    private Optional<CustomMetadata> copy(Operation operation, RemoteLogSegmentMetadata segment, LogSegmentData data) throws Exception {
        CopyLogSegmentDataResponse answer = client.copy(operation, segment, data);
        return answer.hasCustomMetadata() ? Optional.of(new CustomMetadata(answer.getCustomMetadata().toByteArray())) : Optional.empty();
    }

    /** Empty if the segment is there, and was stored without one. */
    private Optional<byte[]> transactionIndex(Operation operation, RemoteLogSegmentMetadata segment, Optional<PreviousManager> owner)
            throws RpcException, RemoteStorageException, IOException {
        return owner.isPresent() ? owner.get().transactionIndex(segment) : client.transactionIndex(operation, segment);
    }

    private byte[] prefetchedIndex(RemoteLogSegmentMetadata segment, IndexType type, Duration wait) throws RemoteStorageException {
        return prefetched(type + " index", segment, wait, () -> fetchIndex(segment, type));
    }

    private byte[] prefetched(String part, RemoteLogSegmentMetadata segment, Duration wait, Callable<InputStream> open)
            throws RemoteStorageException {
        return prefetcher.get("The " + part + " of " + segment.remoteLogSegmentId(), wait, () -> {
            try (InputStream stream = open.call()) {
                return stream.readAllBytes();
            }
        });
    }

    /** The previous manager, if there is one and the segment is not Aquifer's. */
    private Optional<PreviousManager> previousFor(Operation operation, RemoteLogSegmentMetadata segment, boolean isForRead) throws RpcException {
        return previous.isEmpty() || owners.isOurs(operation, segment, isForRead) ? Optional.empty() : previous;
    }

    /** Records a missing or corrupt object. An outage shows in the service's own health. */
    private <E extends Exception> E readFailed(RemoteLogSegmentMetadata segment, E error) {
        boolean isLost = Throwables.getCausalChain(error).stream().anyMatch(each -> each instanceof RemoteResourceNotFoundException
                || each instanceof RpcException rpc && (rpc.isNotFound() || rpc.code() == Code.DATA_LOSS));
        return isLost ? failures.failed(segment.topicIdPartition(), KAFKA_TASK_READ, error, segment.endOffset()) : error;
    }

    private Operation begin(String name, RemoteLogSegmentMetadata segment) {
        return telemetry.begin(name, Subject.of(segment));
    }
}
