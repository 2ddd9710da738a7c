package io.aquifer.kafka;

import aquifer.storage.v1.RemoteStorageServiceOuterClass.CopyLogSegmentDataResponse;
import io.aquifer.kafka.config.Role;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.config.SettingsException;
import io.aquifer.kafka.convert.StorageErrors;
import io.aquifer.kafka.previous.PreviousManager;
import io.aquifer.kafka.previous.SegmentOwners;
import io.aquifer.kafka.rpc.InterruptGrace;
import io.aquifer.kafka.rpc.RpcException;
import io.aquifer.kafka.storage.FailureThrottle;
import io.aquifer.kafka.storage.StorageClient;
import io.aquifer.kafka.telemetry.Operation;
import io.aquifer.kafka.telemetry.Telemetry;
import java.io.ByteArrayInputStream;
import java.io.InputStream;
import java.util.Map;
import java.util.Optional;
import org.apache.kafka.common.config.ConfigException;
import org.apache.kafka.server.log.remote.storage.LogSegmentData;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata.CustomMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteResourceNotFoundException;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;
import org.apache.kafka.server.log.remote.storage.RemoteStorageManager;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Kafka's {@link RemoteStorageManager} on Aquifer's storage services.
 *
 * <p>Thread-safe. Data methods throw only {@link RemoteStorageException} or its not-found subclass. An interrupt
 * cancels the call and leaves the thread's interrupt flag set, unless it is a read that finishes within its {@link InterruptGrace}.
 */
public final class GrpcRemoteStorageManager implements RemoteStorageManager {
    private static final Logger LOG = LoggerFactory.getLogger(GrpcRemoteStorageManager.class);

    private final FailureThrottle failures = new FailureThrottle();
    private volatile Parts parts;

    private record Parts(StorageClient client, Telemetry telemetry, Optional<PreviousManager> previous, SegmentOwners owners) {
        /** The previous manager, if there is one and the segment is not Aquifer's. */
        Optional<PreviousManager> previousFor(Operation operation, RemoteLogSegmentMetadata metadata, boolean isForRead) throws RpcException {
            return previous.isEmpty() || owners.isOurs(operation, metadata, isForRead) ? Optional.empty() : previous;
        }
    }

    /** Kafka instantiates it, then calls {@link #configure}. */
    public GrpcRemoteStorageManager() {
    }

    /**
     * Reads the properties below {@code rsm.config.}; connects in the background, so the services may start later than the broker.
     *
     * @throws ConfigException if a property is missing or invalid.
     */
    @Override
    public void configure(Map<String, ?> configs) {
        Optional<PreviousManager> previous = Optional.empty();
        try {
            Settings settings = Settings.parse(Role.STORAGE, configs);
            previous = PreviousManager.open(settings, configs);
            StorageClient client = new StorageClient(settings);
            Telemetry telemetry = new Telemetry(settings, "GrpcRemoteStorageManager");
            client.showIn(telemetry);
            client.connect();
            parts = new Parts(client, telemetry, previous, new SegmentOwners(client));
            LOG.info("Aquifer storage at {} (TLS: {})", settings.endpoints(), settings.tls());
        } catch (SettingsException error) {
            previous.ifPresent(PreviousManager::close);
            throw new ConfigException(error.getMessage());
        }
    }

    /** Copies the segment; when it returns, the data is readable. */
    @Override
    public Optional<CustomMetadata> copyLogSegmentData(RemoteLogSegmentMetadata metadata, LogSegmentData data)
            throws RemoteStorageException {
        Parts ready = ready();
        try (Operation operation = begin(ready, "copy", metadata)) {
            try {
                CopyLogSegmentDataResponse answer = ready.client().copy(operation, metadata, data);
                return answer.hasCustomMetadata()
                        ? Optional.of(new CustomMetadata(answer.getCustomMetadata().toByteArray()))
                        : Optional.empty();
            } catch (Exception error) {
                throw failures.shorten(operation.failed(StorageErrors.of("copying " + metadata.remoteLogSegmentId(), error)));
            }
        }
    }

    /** Opens the segment from a position to its end. */
    @Override
    public InputStream fetchLogSegment(RemoteLogSegmentMetadata metadata, int startPosition) throws RemoteStorageException {
        return fetch(metadata, startPosition, null);
    }

    /** Opens the segment between two positions, both inclusive; the end is clamped to the segment's size. */
    @Override
    public InputStream fetchLogSegment(RemoteLogSegmentMetadata metadata, int startPosition, int endPosition)
            throws RemoteStorageException {
        return fetch(metadata, startPosition, (long) endPosition);
    }

    /** Reads a whole index. */
    @Override
    public InputStream fetchIndex(RemoteLogSegmentMetadata metadata, IndexType indexType) throws RemoteStorageException {
        Parts ready = ready();
        try (Operation operation = begin(ready, "fetchIndex", metadata)) {
            operation.reading(indexType.name());
            long startNanos = System.nanoTime();
            try {
                Optional<PreviousManager> previous = ready.previousFor(operation, metadata, true);
                return previous.isPresent()
                        ? previous.get().fetchIndex(metadata, indexType)
                        : InterruptGrace.finished(new ByteArrayInputStream(ready.client().fetchIndex(operation, metadata, indexType)));
            } catch (Exception error) {
                RemoteStorageException failure = operation.failed(StorageErrors.of(
                        "fetching the " + indexType + " index of " + metadata.remoteLogSegmentId(), error));
                boolean isExpected = indexType == IndexType.TRANSACTION && failure instanceof RemoteResourceNotFoundException;
                throw isExpected ? InterruptGrace.finished(failure) : failures.delay(startNanos, failure);
            }
        }
    }

    /** Deletes the segment with its indexes; idempotent. */
    @Override
    public void deleteLogSegmentData(RemoteLogSegmentMetadata metadata) throws RemoteStorageException {
        Parts ready = ready();
        try (Operation operation = begin(ready, "delete", metadata)) {
            try {
                Optional<PreviousManager> previous = ready.previousFor(operation, metadata, false);
                // A segment without a manifest may also be a failed copy of ours. The service deletes only its own objects.
                ready.client().delete(operation, metadata);
                if (previous.isPresent()) {
                    previous.get().delete(metadata);
                }
            } catch (Exception error) {
                throw failures.shorten(operation.failed(StorageErrors.of("deleting " + metadata.remoteLogSegmentId(), error)));
            }
        }
    }

    /** Closes all connections; calls in flight fail. */
    @Override
    public void close() {
        Parts open = parts;
        parts = null;
        if (open != null) {
            open.client().close();
            open.previous().ifPresent(PreviousManager::close);
            open.telemetry().close();
        }
    }

    private InputStream fetch(RemoteLogSegmentMetadata metadata, int start, Long endInclusive) throws RemoteStorageException {
        Parts ready = ready();
        Operation operation = begin(ready, "fetch", metadata);
        long startNanos = System.nanoTime();
        try {
            Optional<PreviousManager> previous = ready.previousFor(operation, metadata, true);
            if (previous.isEmpty()) {
                return InterruptGrace.finished(failures.wrap(startNanos, ready.client().fetch(operation, metadata, start, endInclusive)));
            }
            InputStream stream = previous.get().fetch(metadata, start, endInclusive);
            operation.close();
            return failures.wrap(startNanos, stream);
        } catch (Exception error) {
            try (operation) {
                throw failures.delay(startNanos, operation.failed(StorageErrors.of(
                        "fetching " + metadata.remoteLogSegmentId() + " from position " + start, error)));
            }
        }
    }

    private Parts ready() throws RemoteStorageException {
        Parts ready = parts;
        if (ready == null) {
            throw new RemoteStorageException("the storage manager is not configured, or closed");
        }
        return ready;
    }

    private static Operation begin(Parts ready, String name, RemoteLogSegmentMetadata metadata) {
        return ready.telemetry().begin(name, metadata.remoteLogSegmentId().toString());
    }
}
