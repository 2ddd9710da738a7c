package io.aquifer.kafka.metadata;

import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.rpc.Endpoints;
import java.util.Collection;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ScheduledExecutorService;
import org.apache.kafka.common.TopicIdPartition;

/** The views of the partitions that this broker leads or follows, and the watch that keeps them current. */
final class PartitionViews {
    private final Map<TopicIdPartition, PartitionView> all = new ConcurrentHashMap<>();
    private final SegmentWatch watch;

    /**
     * @param scheduler has one thread.
     */
    PartitionViews(Endpoints endpoints, ScheduledExecutorService scheduler, Settings settings) {
        watch = new SegmentWatch(endpoints, scheduler, settings);
    }

    /** The partition's view, without blocking. A new one starts to load when {@code after} completes. */
    PartitionView assign(TopicIdPartition partition, CompletableFuture<Void> after) {
        PartitionView view = new PartitionView();
        PartitionView known = all.putIfAbsent(partition, view);
        if (known != null) {
            return known;
        }
        after.thenRun(() -> watch.add(partition, view, () -> all.get(partition) == view));
        return view;
    }

    /** Stops watching partitions, without blocking. */
    void stop(Set<TopicIdPartition> partitions) {
        for (TopicIdPartition partition : partitions) {
            PartitionView removed = all.remove(partition);
            if (removed != null) {
                watch.remove(removed);
                removed.stop(partition + " is no longer assigned to this broker");
            }
        }
    }

    /** Stops watching all partitions. The stream ends with the endpoints. */
    void close() {
        stop(Set.copyOf(all.keySet()));
    }

    /** The view of an assigned partition. */
    Optional<PartitionView> view(TopicIdPartition partition) {
        return Optional.ofNullable(all.get(partition));
    }

    /** The views of all assigned partitions. */
    Collection<PartitionView> all() {
        return all.values();
    }

    /** Why the watch fails, or else why it does for the partition that has been failing longest. */
    Optional<SegmentWatch.Failure> failure() {
        return watch.failure().or(() -> all.entrySet().stream()
                .flatMap(entry -> entry.getValue().failure().stream()
                        .map(failure -> new SegmentWatch.Failure(entry.getKey().topicPartition() + ": " + failure.text(), failure.sinceNanos())))
                .min((first, second) -> Long.signum(first.sinceNanos() - second.sinceNanos())));
    }

    /** Number of the watch's streams that have failed. */
    long failedStreams() {
        return watch.failedStreams();
    }

    /** Number of partitions. */
    long count() {
        return all.size();
    }

    /** Number of ready partitions. */
    long readyCount() {
        return all.values().stream().filter(PartitionView::isReady).count();
    }

    /** Number of partitions that have caught up on the current stream. */
    long currentCount() {
        return all.values().stream().filter(PartitionView::isCurrent).count();
    }

    /** Number of segments of all partitions. */
    long segmentCount() {
        return all.values().stream().mapToLong(PartitionView::size).sum();
    }
}
