package io.aquifer.kafka;

import io.aquifer.kafka.broker.KafkaCaller;
import io.aquifer.kafka.broker.LogDirs;
import io.aquifer.kafka.broker.RestoredProducers;
import io.aquifer.kafka.broker.Shields;
import io.aquifer.kafka.config.Role;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.config.SettingsException;
import io.aquifer.kafka.previous.PreviousManager;
import io.aquifer.kafka.rpc.InterruptGrace;
import io.aquifer.kafka.storage.SegmentDeletions;
import io.aquifer.kafka.storage.SegmentStore;
import java.io.InputStream;
import java.util.Map;
import java.util.Optional;
import org.apache.kafka.common.config.ConfigException;
import org.apache.kafka.server.log.remote.storage.LogSegmentData;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata.CustomMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;
import org.apache.kafka.server.log.remote.storage.RemoteStorageManager;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Kafka's {@link RemoteStorageManager} on Aquifer's storage services.
 *
 * <p>Thread-safe. Data methods throw {@link RemoteStorageException} or its not-found subclass; on request and fetcher threads also Kafka's
 * retriable {@code ReplicaNotAvailableException}, instead of waiting long. An interrupt cancels the call and leaves the thread's interrupt
 * flag set, unless it is a read that finishes within its {@link InterruptGrace}.
 */
public final class GrpcRemoteStorageManager implements RemoteStorageManager {
    private static final Logger LOG = LoggerFactory.getLogger(GrpcRemoteStorageManager.class);

    private volatile Parts parts;

    private record Parts(SegmentStore store, SegmentDeletions deletions) {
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
            SegmentStore store = new SegmentStore(settings, previous);
            SegmentDeletions deletions = new SegmentDeletions(new LogDirs(settings.logDir()), store);
            store.telemetry().gauge("DeletionsPending", "storage.deletions.pending", deletions::count);
            store.telemetry().gauge("ShieldsBroken", "shields.broken", Shields.ofBroker()::brokenCount);
            parts = new Parts(store, deletions);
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
        return ready().store().copy(metadata, data);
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
        SegmentStore store = ready().store();
        if (indexType == IndexType.PRODUCER_SNAPSHOT) {
            RestoredProducers.makeRoomFor(metadata);
        }
        return KafkaCaller.isForeground() ? store.fetchIndexPromptly(metadata, indexType) : store.fetchIndex(metadata, indexType);
    }

    /** Deletes the segment with its indexes; idempotent. As a step of a partition's deletion, it only records the segment. */
    @Override
    public void deleteLogSegmentData(RemoteLogSegmentMetadata metadata) throws RemoteStorageException {
        if (KafkaCaller.deletion().isPresent()) {
            ready().deletions().defer(metadata);
        } else {
            ready().store().delete(metadata);
        }
    }

    /** Closes all connections; calls in flight fail. */
    @Override
    public void close() {
        Parts open = parts;
        parts = null;
        if (open != null) {
            open.deletions().close();
            open.store().close();
        }
    }

    private InputStream fetch(RemoteLogSegmentMetadata metadata, int start, Long endInclusive) throws RemoteStorageException {
        SegmentStore store = ready().store();
        return KafkaCaller.isForeground() ? store.fetchPromptly(metadata, start, endInclusive) : store.fetch(metadata, start, endInclusive);
    }

    private Parts ready() throws RemoteStorageException {
        Parts ready = parts;
        if (ready == null) {
            throw new RemoteStorageException("the storage manager is not configured, or closed");
        }
        return ready;
    }
}
