package io.aquifer.kafka.metadata;

import aquifer.metadata.v1.RemoteLogMetadataServiceGrpc;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.GetHighestOffsetForEpochRequest;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.GetHighestOffsetForEpochResponse;
import com.google.common.collect.Iterators;
import io.aquifer.kafka.background.Prefetcher;
import io.aquifer.kafka.background.Worker;
import io.aquifer.kafka.broker.BrokerRack;
import io.aquifer.kafka.broker.CopiedOffsets;
import io.aquifer.kafka.broker.KafkaCaller;
import io.aquifer.kafka.broker.KafkaRelease;
import io.aquifer.kafka.broker.LogDirs;
import io.aquifer.kafka.config.Property;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.config.SettingsException;
import io.aquifer.kafka.convert.Segments;
import io.aquifer.kafka.convert.StorageErrors;
import io.aquifer.kafka.rpc.Caller;
import io.aquifer.kafka.rpc.Endpoints;
import io.aquifer.kafka.rpc.InterruptGrace;
import io.aquifer.kafka.rpc.RpcException;
import io.aquifer.kafka.storage.StorageLink;
import io.aquifer.kafka.telemetry.Operation;
import io.aquifer.kafka.telemetry.Subject;
import io.aquifer.kafka.telemetry.Telemetry;
import java.time.Duration;
import java.util.Iterator;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeoutException;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.errors.ReplicaNotAvailableException;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadataUpdate;
import org.apache.kafka.server.log.remote.storage.RemotePartitionDeleteMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteResourceNotFoundException;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;

/**
 * The metadata service with local views of the partitions of this broker. Queries are answered from the views, through a
 * {@link GapGuard}. The service is asked only about deleted segments, when a view lacks offsets of the replica.
 * Thread-safe.
 */
public final class MetadataClient implements AutoCloseable {
    private static final Duration FOREGROUND_WAIT = Duration.ofMillis(500);
    private static final Duration FIRST_RUN_WAIT = Duration.ofMillis(500);

    private final Settings settings;
    private final Endpoints endpoints;
    private final Telemetry telemetry;
    private final Caller caller;
    private final ScheduledExecutorService scheduler;
    private final PartitionViews views;
    private final MetadataWrites writes;
    private final LogDirs logDirs;
    private final CopiedOffsets copiedOffsets;
    private final RetentionShield retention;
    private final PartitionDeletions deletions;
    private final Reporter reporter;
    private final TransactionIndexChecks txnIndexChecks;
    private final Prefetcher prefetcher = new Prefetcher();
    private final Map<TopicIdPartition, ReplicaReport> replicas = new ConcurrentHashMap<>();
    private final long readyWaitNanos;

    /** A client that starts connecting, so that the first partitions are loaded before their first reads. */
    public MetadataClient(Settings settings, Telemetry telemetry) {
        this.settings = settings;
        this.telemetry = telemetry;
        endpoints = Endpoints.open(settings);
        caller = new Caller(endpoints, settings);
        TopicClaims claims = new TopicClaims(caller, settings.clusterId());
        try {
            claims.checkLevel(telemetry);
        } catch (SettingsException error) {
            endpoints.close();
            throw error;
        }
        scheduler = Executors.newSingleThreadScheduledExecutor(Worker.threads("aquifer-metadata-watch"));
        views = new PartitionViews(endpoints, scheduler, settings);
        writes = new MetadataWrites(caller, claims, views, telemetry, settings);
        logDirs = new LogDirs(settings.logDir());
        copiedOffsets = new CopiedOffsets(logDirs);
        retention = new RetentionShield(logDirs, copiedOffsets, KafkaRelease.running());
        deletions = new PartitionDeletions(caller, claims, writes::isInFlight, telemetry, settings, logDirs);
        reporter = new Reporter(caller, claims, new Reporter.Sources(replicas, views, writes.failures(), deletions, logDirs), telemetry, settings);
        txnIndexChecks = new TransactionIndexChecks(caller, claims, views, telemetry, settings);
        readyWaitNanos = settings.duration(Property.READY_WAIT_MS).toNanos();
        endpoints.showIn(telemetry);
        telemetry.gauge("Partitions", "metadata.partitions", views::count);
        telemetry.gauge("PartitionsReady", "metadata.partitions.ready", views::readyCount);
        telemetry.gauge("PartitionsCurrent", "metadata.partitions.current", views::currentCount);
        telemetry.gauge("WatchFailures", "metadata.watch.failures", views::failedStreams);
        telemetry.gauge("PartitionsIncomplete", "metadata.partitions.incomplete",
                () -> replicas.values().stream().filter(each -> each.guard().hasGaps()).count());
        telemetry.gauge("DeletionsPending", "metadata.deletions.pending", deletions::count);
        telemetry.gauge("Segments", "metadata.segments", views::segmentCount);
        telemetry.gauge("SegmentsUnchecked", "metadata.segments.unchecked", () -> views.all().stream().mapToLong(PartitionView::uncheckedCount).sum());
        endpoints.startProbing(BrokerRack.zone(settings));
    }

    /** Begins to watch partitions; returns at once. */
    public void assign(Set<TopicIdPartition> partitions, boolean isLeader) {
        for (TopicIdPartition partition : partitions) {
            PartitionView view = views.assign(partition, deletions.cancel(partition, isLeader));
            // A new guard, because a replica's log may have been replaced while it was a follower.
            replicas.put(partition, new ReplicaReport(partition, isLeader, view, newGuard(partition, view)));
        }
        reporter.changed();
    }

    /** Takes over the deletion of a partition's remote data; false if only Kafka can reach the storage manager. */
    public boolean deferDeletion(TopicIdPartition partition, KafkaCaller.Deletion cause) {
        boolean canDelete = StorageLink.find(settings).isPresent();
        if (canDelete) {
            deletions.defer(partition, cause);
        }
        return canDelete;
    }

    /** Stops watching partitions, without blocking. */
    public void stop(Set<TopicIdPartition> partitions) {
        partitions.forEach(replicas::remove);
        partitions.forEach(partition -> copiedOffsets.unset(partition.topicPartition()));
        views.stop(partitions);
        reporter.changed();
    }

    /**
     * Whether a partition's view is complete; no call. Kafka's tasks ask as soon as it is assigned, and would skip a whole interval,
     * so they wait for a view that is still new.
     */
    public boolean isReady(TopicIdPartition partition) {
        Optional<PartitionView> view = views.view(partition);
        try {
            return view.isPresent() && view.get().awaitReady(KafkaCaller.isTask() ? FIRST_RUN_WAIT.toNanos() - view.get().ageNanos() : 0);
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            return false;
        }
    }

    /** Records the start of a copy. */
    public CompletableFuture<Void> add(RemoteLogSegmentMetadata metadata) {
        return writes.add(metadata);
    }

    /** Moves a segment to another state. */
    public CompletableFuture<Void> update(RemoteLogSegmentMetadataUpdate update) {
        return writes.update(update).whenComplete((nothing, error) -> reporter.changed());
    }

    /** Records a step of a partition's deletion. */
    public CompletableFuture<Void> delete(RemotePartitionDeleteMetadata deletion) {
        return writes.delete(deletion);
    }

    /**
     * The finished segment that holds the offset in the epoch. Kafka 3.9 would load the indexes of every later segment in search of
     * aborted transactions (KAFKA-16780), so that search gets the last of a run of segments without any.
     */
    public Optional<RemoteLogSegmentMetadata> find(TopicIdPartition partition, int epoch, long offset) throws RemoteStorageException {
        GapGuard guard = guarded(partition, true);
        Optional<RemoteLogSegmentMetadata> found = guard.find(epoch, offset);
        if (found.isPresent() && KafkaCaller.isScanningEverySegment()) {
            txnIndexChecks.hurry(partition);
            return Optional.of(guard.skipWithoutTxnIndex(found.get(), offset));
        }
        if (found.isPresent() && KafkaCaller.isFetcher()) {
            // Kafka truncates the replica next, and only then reads the indexes. Better to fail before.
            Optional<StorageLink> storage = StorageLink.find(settings);
            if (storage.isPresent()) {
                storage.get().prepareReplica(found.get());
            }
        }
        return found;
    }

    /**
     * The first finished segment at or after the offset, in an unbroken chain, that may have a transaction index. The chain ends where
     * the epoch does in this replica, or Kafka would go on after records that an election has given up, and miss the aborts before.
     */
    public Optional<RemoteLogSegmentMetadata> findWithTxnIndex(TopicIdPartition partition, int epoch, long offset)
            throws RemoteStorageException {
        PartitionView view = loaded(partition, false);
        GapGuard guard = guarded(partition, false);
        txnIndexChecks.hurry(partition);
        Optional<RemoteLogSegmentMetadata> found = guard.find(epoch, offset);
        long next = offset;
        while (found.isPresent() && view.lacksTxnIndex(found.get())) {
            next = found.get().endOffset() + 1;
            found = guard.find(epoch, next);
        }
        return found.isPresent() && next < guard.endOfEpoch(epoch) ? found : Optional.empty();
    }

    /** Highest copied offset of the epoch. A gap does not fail it: too low a value makes Kafka keep and copy more. */
    public Optional<Long> highestOffset(TopicIdPartition partition, int epoch) throws RemoteStorageException {
        long known = loaded(partition, false).highest(epoch);
        return Optional.of(guarded(partition, false).highestCopied(epoch, known)).filter(highest -> highest >= 0);
    }

    /** Every segment that is not deleted, by start offset. */
    public Iterator<RemoteLogSegmentMetadata> list(TopicIdPartition partition) throws RemoteStorageException {
        return retention.list(partition, guarded(partition, false).list());
    }

    /** The segments of an epoch, by start offset. */
    public Iterator<RemoteLogSegmentMetadata> list(TopicIdPartition partition, int epoch) throws RemoteStorageException {
        // A lookup by timestamp reads only the first segment that is late enough, and would skip the rest if compaction has emptied it.
        return Iterators.filter(retention.listEpoch(partition, guarded(partition, false).list(epoch)),
                segment -> segment.segmentSizeInBytes() > 0 || !KafkaCaller.isTimestampLookup());
    }

    @Override
    public void close() {
        deletions.close();
        txnIndexChecks.close();
        reporter.close();
        prefetcher.close();
        scheduler.shutdownNow();
        writes.close();
        views.close();
        endpoints.close();
    }

    private GetHighestOffsetForEpochResponse askHighest(TopicIdPartition partition, int epoch) throws RemoteStorageException {
        GetHighestOffsetForEpochRequest request = GetHighestOffsetForEpochRequest.newBuilder()
                .setTopicIdPartition(Segments.toProto(partition)).setLeaderEpoch(epoch).setWithDeletedOffset(true).build();
        try (Operation operation = telemetry.begin("highestOffset", Subject.of(partition))) {
            try {
                return caller.unary(operation, null, RemoteLogMetadataServiceGrpc.getGetHighestOffsetForEpochMethod(), request);
            } catch (RpcException error) {
                throw operation.failed(StorageErrors.of("reading the highest offset of " + partition, error));
            }
        }
    }

    private GapGuard newGuard(TopicIdPartition partition, PartitionView view) {
        return new GapGuard(partition, view, logDirs, epoch -> {
            String key = "The deleted offset of " + partition + " in epoch " + epoch + " at revision " + view.revision();
            GetHighestOffsetForEpochResponse answer = KafkaCaller.isForeground()
                    ? prefetcher.get(key, FOREGROUND_WAIT, () -> askHighest(partition, epoch))
                    : askHighest(partition, epoch);
            return answer.hasDeletedOffset() ? answer.getDeletedOffset() : -1;
        });
    }

    private GapGuard guarded(TopicIdPartition partition, boolean isForRead) throws RemoteStorageException {
        PartitionView view = loaded(partition, isForRead);
        ReplicaReport replica = replicas.get(partition);
        return replica != null ? replica.guard() : newGuard(partition, view);
    }

    private PartitionView loaded(TopicIdPartition partition, boolean isForRead) throws RemoteStorageException {
        PartitionView view = views.view(partition).orElseThrow(() ->
                new RemoteResourceNotFoundException(partition + " is not assigned to this broker"));
        InterruptGrace.Wait<PartitionView, RuntimeException> ready = nanos -> {
            if (!view.awaitReady(nanos)) {
                throw new TimeoutException();
            }
            return view;
        };
        try {
            if (KafkaCaller.isForeground()) {
                ready.upTo(0);
            } else if (isForRead) {
                InterruptGrace.await(readyWaitNanos, ready);
            } else {
                ready.upTo(readyWaitNanos);
            }
        } catch (TimeoutException error) {
            // Kafka's own manager throws this, and clients retry it; they treat a RemoteStorageException as an
            // unknown error.
            throw new ReplicaNotAvailableException("the metadata of " + partition + " is still loading");
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            throw new RemoteStorageException("interrupted while the metadata of " + partition + " was loading", error);
        }
        if (view.isDeleted()) {
            throw new RemoteResourceNotFoundException("the remote data of " + partition + " is deleted");
        }
        return view;
    }
}
