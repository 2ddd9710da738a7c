package io.aquifer.kafka;

import io.aquifer.kafka.broker.KafkaCaller;
import io.aquifer.kafka.config.Role;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.config.SettingsException;
import io.aquifer.kafka.metadata.MetadataClient;
import io.aquifer.kafka.telemetry.Telemetry;
import java.util.Collections;
import java.util.Iterator;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.config.ConfigException;
import org.apache.kafka.server.log.remote.storage.RemoteLogMetadataManager;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadataUpdate;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState;
import org.apache.kafka.server.log.remote.storage.RemotePartitionDeleteMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Kafka's {@link RemoteLogMetadataManager} on Aquifer's metadata services.
 *
 * <p>Thread-safe. Queries are served from memory, which one watch of all assigned partitions keeps current, and continue
 * during an outage. They throw {@link RemoteStorageException}, its not-found subclass, or Kafka's retriable {@code
 * ReplicaNotAvailableException} while a partition is loading, and where a query or its iterator reaches tiered offsets
 * that the service does not know. A write's future completes when this broker's queries reflect it. Kafka's expiration task
 * sees as unfinished the segments that it would otherwise count twice, and Kafka 3.9's search for aborted transactions skips
 * segments that have none.
 */
public final class GrpcRemoteLogMetadataManager implements RemoteLogMetadataManager {
    private static final Logger LOG = LoggerFactory.getLogger(GrpcRemoteLogMetadataManager.class);

    private volatile Parts parts;

    private record Parts(MetadataClient client, Telemetry telemetry) {
    }

    /** Kafka instantiates it, then calls {@link #configure}. */
    public GrpcRemoteLogMetadataManager() {
    }

    /**
     * Reads the properties below {@code rlmm.config.}; connects in the background, so the services may start later than the broker.
     *
     * @throws ConfigException if a property is missing or invalid.
     */
    @Override
    public void configure(Map<String, ?> configs) {
        try {
            Settings settings = Settings.parse(Role.METADATA, configs);
            Telemetry telemetry = new Telemetry(settings, "GrpcRemoteLogMetadataManager");
            parts = new Parts(connected(settings, telemetry), telemetry);
            LOG.info("Aquifer metadata at {} (TLS: {})", settings.endpoints(), settings.tls());
        } catch (SettingsException error) {
            throw new ConfigException(error.getMessage());
        }
    }

    /** Records the start of a copy; the state must be COPY_SEGMENT_STARTED. */
    @Override
    public CompletableFuture<Void> addRemoteLogSegmentMetadata(RemoteLogSegmentMetadata metadata) throws RemoteStorageException {
        Objects.requireNonNull(metadata, "metadata");
        if (metadata.state() != RemoteLogSegmentState.COPY_SEGMENT_STARTED) {
            throw new IllegalArgumentException("a new segment must be in state COPY_SEGMENT_STARTED, not " + metadata.state());
        }
        return client().add(metadata);
    }

    /** Moves a segment to another state; the state must not be COPY_SEGMENT_STARTED. */
    @Override
    public CompletableFuture<Void> updateRemoteLogSegmentMetadata(RemoteLogSegmentMetadataUpdate update) throws RemoteStorageException {
        Objects.requireNonNull(update, "update");
        if (update.state() == RemoteLogSegmentState.COPY_SEGMENT_STARTED) {
            throw new IllegalArgumentException("cannot update a segment to COPY_SEGMENT_STARTED; add it instead");
        }
        return client().update(update);
    }

    /** The finished segment that holds the offset in the leader epoch. */
    @Override
    public Optional<RemoteLogSegmentMetadata> remoteLogSegmentMetadata(TopicIdPartition partition, int epochForOffset, long offset)
            throws RemoteStorageException {
        return client().find(partition, epochForOffset, offset);
    }

    /** Highest offset ever finished in the leader epoch, deleted segments included unless the local log still has their records. */
    @Override
    public Optional<Long> highestOffsetForEpoch(TopicIdPartition partition, int leaderEpoch) throws RemoteStorageException {
        return client().highestOffset(partition, leaderEpoch);
    }

    /** Records a step of the deletion of a partition's remote data. */
    @Override
    public CompletableFuture<Void> putRemotePartitionDeleteMetadata(RemotePartitionDeleteMetadata metadata)
            throws RemoteStorageException {
        return client().delete(Objects.requireNonNull(metadata, "metadata"));
    }

    /**
     * Every segment that is not DELETE_SEGMENT_FINISHED, by start offset. If Kafka asks in order to delete them all, it gets none, and
     * the plugin deletes them in the background.
     */
    @Override
    public Iterator<RemoteLogSegmentMetadata> listRemoteLogSegments(TopicIdPartition partition) throws RemoteStorageException {
        MetadataClient client = client();
        boolean isDeferred = KafkaCaller.deletion().filter(cause -> client.deferDeletion(partition, cause)).isPresent();
        return isDeferred ? Collections.emptyIterator() : client.list(partition);
    }

    /** The segments of a leader epoch, by start offset. */
    @Override
    public Iterator<RemoteLogSegmentMetadata> listRemoteLogSegments(TopicIdPartition partition, int leaderEpoch)
            throws RemoteStorageException {
        return client().list(partition, leaderEpoch);
    }

    /** Starts watching any new partitions, without blocking. */
    @Override
    public void onPartitionLeadershipChanges(Set<TopicIdPartition> leaders, Set<TopicIdPartition> followers) {
        Parts ready = parts;
        if (ready != null) {
            ready.client().assign(followers, false);
            ready.client().assign(leaders, true);
        }
    }

    /** Stops watching the partitions, without blocking. Their metadata stays with the service. */
    @Override
    public void onStopPartitions(Set<TopicIdPartition> partitions) {
        Parts ready = parts;
        if (ready != null) {
            ready.client().stop(partitions);
        }
    }

    /** Sum of the sizes of the listed segments of a leader epoch. */
    @Override
    public long remoteLogSize(TopicIdPartition partition, int leaderEpoch) throws RemoteStorageException {
        long sizeBytes = 0;
        for (Iterator<RemoteLogSegmentMetadata> each = client().list(partition, leaderEpoch); each.hasNext();) {
            sizeBytes += each.next().segmentSizeInBytes();
        }
        return sizeBytes;
    }

    /** The first finished segment at or after the offset, in the epoch's unbroken chain, that may have a transaction index. */
    @Override
    public Optional<RemoteLogSegmentMetadata> nextSegmentWithTxnIndex(TopicIdPartition partition, int epoch, long offset)
            throws RemoteStorageException {
        return client().findWithTxnIndex(partition, epoch, offset);
    }

    /** Whether the partition's view is complete; no call is made. */
    @Override
    public boolean isReady(TopicIdPartition partition) {
        Parts ready = parts;
        return ready != null && ready.client().isReady(partition);
    }

    /** Closes all connections; writes in flight fail. */
    @Override
    public void close() {
        Parts open = parts;
        parts = null;
        if (open != null) {
            open.client().close();
            open.telemetry().close();
        }
    }

    private static MetadataClient connected(Settings settings, Telemetry telemetry) {
        try {
            return new MetadataClient(settings, telemetry);
        } catch (SettingsException error) {
            telemetry.close();
            throw error;
        }
    }

    private MetadataClient client() throws RemoteStorageException {
        Parts ready = parts;
        if (ready == null) {
            throw new RemoteStorageException("the metadata manager is not configured, or closed");
        }
        return ready.client();
    }
}
