package io.aquifer.kafka.metadata;

import aquifer.metadata.v1.KafkaClusterServiceGrpc;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.RecordEmptyTransactionIndexesRequest;
import io.aquifer.kafka.background.FanOut;
import io.aquifer.kafka.background.Worker;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.rpc.Caller;
import io.aquifer.kafka.rpc.RpcException;
import io.aquifer.kafka.storage.StorageLink;
import io.aquifer.kafka.telemetry.Operation;
import io.aquifer.kafka.telemetry.Telemetry;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.stream.Stream;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;
import org.slf4j.LoggerFactory;

/**
 * Finds the segments that have no transaction index although their metadata does not say so, which Kafka 3.9 never does. It asks the
 * storage manager, and tells this broker's views and the metadata service.
 *
 * <p>A segment that does have such an index costs one read for each start of the broker. Thread-safe.
 */
final class TransactionIndexChecks implements AutoCloseable {
    private static final int THREADS = 8;
    private static final int BATCH = 64;
    /** A broker checks at most 200 segments a second, so that an upgrade of many brokers leaves the services room for readers. */
    private static final Duration PAUSE_PER_SEGMENT = Duration.ofMillis(5);
    private static final Duration IDLE = Duration.ofMillis(500);
    private static final Duration AFTER_FAILURE = Duration.ofSeconds(5);

    private record Check(PartitionView view, RemoteLogSegmentMetadata segment) {
    }

    private final Caller caller;
    private final TopicClaims claims;
    private final PartitionViews views;
    private final Telemetry telemetry;
    private final Settings settings;
    private final Set<TopicIdPartition> urgent = ConcurrentHashMap.newKeySet();
    private final FanOut reads = new FanOut("aquifer-txn-index-read", THREADS);
    private final Worker worker = new Worker("aquifer-txn-index", this::pass);

    /** Starts checking. */
    TransactionIndexChecks(Caller caller, TopicClaims claims, PartitionViews views, Telemetry telemetry, Settings settings) {
        this.caller = caller;
        this.claims = claims;
        this.views = views;
        this.telemetry = telemetry;
        this.settings = settings;
        worker.start();
    }

    /** Gives priority to a partition that a consumer is waiting for. */
    void hurry(TopicIdPartition partition) {
        urgent.add(partition);
    }

    @Override
    public void close() {
        worker.close();
        reads.close();
    }

    private Duration pass() throws Exception {
        List<Check> batch = nextBatch();
        Optional<StorageLink> storage = batch.isEmpty() ? Optional.empty() : StorageLink.find(settings);
        if (storage.isEmpty()) {
            return batch.isEmpty() ? IDLE : AFTER_FAILURE;
        }
        Queue<Check> empty = new ConcurrentLinkedQueue<>();
        Queue<Check> failed = new ConcurrentLinkedQueue<>();
        reads.run(batch, check -> {
            try {
                boolean isEmpty = storage.get().lacksTransactionIndex(check.segment);
                check.view.checked(check.segment, isEmpty);
                if (isEmpty) {
                    empty.add(check);
                }
            } catch (RemoteStorageException error) {
                check.view.checkLater(check.segment);
                failed.add(check);
            }
        });
        if (!empty.isEmpty() && settings.clusterId().isPresent()) {
            record(List.copyOf(empty));
        }
        return failed.size() == batch.size() ? AFTER_FAILURE : PAUSE_PER_SEGMENT.multipliedBy(batch.size());
    }

    private List<Check> nextBatch() {
        urgent.removeIf(partition -> views.view(partition).map(view -> view.unchecked(1).isEmpty()).orElse(true));
        List<Check> batch = new ArrayList<>();
        Stream<PartitionView> first = urgent.stream().flatMap(partition -> views.view(partition).stream());
        for (PartitionView view : Stream.concat(first, views.all().stream()).distinct().toList()) {
            view.unchecked(BATCH - batch.size()).forEach(segment -> batch.add(new Check(view, segment)));
        }
        return batch;
    }

    /** If this fails, the next broker that loads the partition checks the segments again. */
    private void record(List<Check> empty) {
        var request = RecordEmptyTransactionIndexesRequest.newBuilder().setClusterId(settings.clusterId().orElseThrow());
        try (Operation operation = telemetry.begin("recordTxnIndexes", empty.size() + " segments")) {
            try {
                for (Check check : empty) {
                    if (claims.isOwn(operation, check.segment.topicIdPartition())) {
                        request.addSegmentIds(check.segment.remoteLogSegmentId().id().toString());
                    }
                }
                caller.unary(operation, null, KafkaClusterServiceGrpc.getRecordEmptyTransactionIndexesMethod(), request.build());
            } catch (RpcException error) {
                LoggerFactory.getLogger(TransactionIndexChecks.class)
                        .debug("Segments without a transaction index were not recorded: {}", operation.failed(error).getMessage());
            }
        }
    }
}
