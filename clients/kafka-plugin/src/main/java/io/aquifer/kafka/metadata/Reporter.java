package io.aquifer.kafka.metadata;

import static aquifer.metadata.v1.KafkaClusterServiceOuterClass.KafkaTask.KAFKA_TASK_COPY;

import aquifer.metadata.v1.KafkaClusterServiceGrpc;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.KafkaBrokerReport;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportKafkaBrokerRequest;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportedFailure;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportedLog;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportedReplica;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportedTopic;
import com.google.protobuf.InvalidProtocolBufferException;
import io.aquifer.kafka.background.Worker;
import io.aquifer.kafka.broker.BrokerSettings;
import io.aquifer.kafka.broker.KafkaMetrics;
import io.aquifer.kafka.broker.KafkaRelease;
import io.aquifer.kafka.broker.LogDirs;
import io.aquifer.kafka.broker.Shields;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.rpc.Caller;
import io.aquifer.kafka.rpc.ClusterLevel;
import io.aquifer.kafka.rpc.RpcException;
import io.aquifer.kafka.storage.StorageLink;
import io.aquifer.kafka.telemetry.Failures;
import io.aquifer.kafka.telemetry.Operation;
import io.aquifer.kafka.telemetry.Telemetry;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.Uuid;
import org.slf4j.LoggerFactory;

/** Tells the metadata service that the broker runs, and how its tiering does. Commands, the console and alerts read that. */
final class Reporter implements AutoCloseable {
    private static final Duration INTERVAL = Duration.ofSeconds(5);
    private static final Duration MIN_PAUSE = Duration.ofMillis(500);
    private static final Duration START_POLL = Duration.ofMillis(200);
    private static final Duration FAREWELL = Duration.ofSeconds(1);
    /** Changes bring a report forward only while measuring takes less than a twentieth of a core. */
    private static final int REST_FACTOR = 20;
    private static final int MAX_ERROR_TEXTS = 100;
    private static final KafkaRelease RELEASE = KafkaRelease.running();
    private static final Shields SHIELDS = Shields.ofBroker();

    /** What a report is made from. */
    record Sources(
            Map<TopicIdPartition, ReplicaReport> replicas, PartitionViews views, Failures failures, PartitionDeletions deletions, LogDirs logDirs) {
    }

    private final Caller caller;
    private final ReportSender sender;
    private final Sources sources;
    private final Telemetry telemetry;
    private final Settings settings;
    private final Worker worker = new Worker("aquifer-report", this::pass);
    private final Worker startWatcher = new Worker("aquifer-log-starts", this::watchStarts);
    private final FinalLogStarts finalStarts;
    private final Optional<Boolean> hasAuthorizer = BrokerSettings.hasAuthorizer();
    private volatile KafkaBrokerReport sent;
    /** When a report last failed. An outage of the service is not held against the watch. */
    private long failedNanos = System.nanoTime();
    /** When the last report was answered; empty if its call failed. */
    private OptionalLong answeredNanos = OptionalLong.empty();

    /** Starts reporting, unless the plugin runs outside a broker. */
    Reporter(Caller caller, TopicClaims claims, Sources sources, Telemetry telemetry, Settings settings) {
        this.caller = caller.within(INTERVAL);
        this.sender = new ReportSender(this.caller, claims);
        this.sources = sources;
        this.telemetry = telemetry;
        this.settings = settings;
        finalStarts = new FinalLogStarts(sources.logDirs);
        if (settings.clusterId().isPresent() && settings.brokerNumber().isPresent()) {
            worker.start();
            startWatcher.start();
        }
    }

    /** Brings the next report forward. */
    void changed() {
        worker.wake();
    }

    /** Reports the stop, if the service responds at once. Risen log starts get longer, since read replicas have no other source of them. */
    @Override
    public void close() {
        startWatcher.close();
        worker.close();
        if (sent != null) {
            try (Operation operation = telemetry.routine("report")) {
                ReportKafkaBrokerRequest request = ReportKafkaBrokerRequest.newBuilder()
                        .setReport(sent.toBuilder().setStopped(true)).addAllFinalLogStarts(finalStarts.measure(Map.of())).build();
                caller.within(request.getFinalLogStartsCount() == 0 ? FAREWELL : INTERVAL)
                        .unary(operation, null, KafkaClusterServiceGrpc.getReportKafkaBrokerMethod(), request);
            } catch (RpcException error) {
                LoggerFactory.getLogger(Reporter.class).debug("The stop was not reported: {}", error.getMessage());
            }
        }
    }

    /** Kafka tells no plugin of DeleteRecords. Read replicas serve the deleted records until a report has the new log start. */
    private Duration watchStarts() {
        long startNanos = System.nanoTime();
        if (finalStarts.hasRisen()) {
            changed();
        }
        return Duration.ofNanos(Math.max(START_POLL.toNanos(), REST_FACTOR * (System.nanoTime() - startNanos)));
    }

    private Duration pass() throws RpcException, InvalidProtocolBufferException, InterruptedException {
        if (KafkaMetrics.isStarting()) {
            return MIN_PAUSE;
        }
        long startNanos = System.nanoTime();
        Map<TopicIdPartition, ReplicaReport> replicas = new HashMap<>(sources.replicas);
        KafkaBrokerReport report = measure(replicas);
        Map<TopicIdPartition, ReportedLog> led = FinalLogStarts.ledIn(report);
        ReportKafkaBrokerRequest.Builder request = ReportKafkaBrokerRequest.newBuilder().setReport(report)
                .setRestedMs(TimeUnit.NANOSECONDS.toMillis(startNanos - answeredNanos.orElse(startNanos)))
                .addAllFinalLogStarts(finalStarts.measure(led));
        answeredNanos = OptionalLong.empty();
        Duration rest = Duration.ofNanos(Math.min(INTERVAL.toNanos(), Math.max(MIN_PAUSE.toNanos(), REST_FACTOR * (System.nanoTime() - startNanos))));
        try (Operation operation = telemetry.routine("report")) {
            try {
                sender.send(operation, request.build());
                answeredNanos = OptionalLong.of(System.nanoTime());
                sent = report;
                finalStarts.reported(led);
            } catch (RpcException error) {
                failedNanos = System.nanoTime();
                // The watch logs an outage.
                if (!error.isEndpointDown()) {
                    throw operation.failed(error);
                }
                operation.failed(error);
                worker.wake();
                rest = MIN_PAUSE;
            }
        }
        TimeUnit.NANOSECONDS.sleep(rest.toNanos());
        return INTERVAL.minus(rest);
    }

    private KafkaBrokerReport measure(Map<TopicIdPartition, ReplicaReport> replicas) throws InvalidProtocolBufferException {
        Optional<StorageLink> storage = StorageLink.find(settings);
        Map<TopicIdPartition, List<ReportedFailure>> failures = new HashMap<>();
        Set<Uuid> explained = new HashSet<>();
        for (TopicIdPartition partition : replicas.keySet()) {
            List<ReportedFailure> found = new ArrayList<>(sources.failures.of(partition));
            if (storage.isPresent()) {
                found.addAll(ReportedReplica.parseFrom(storage.get().failures(partition)).getFailuresList());
            }
            failures.put(partition, found);
            if (found.stream().anyMatch(each -> each.getTask() == KAFKA_TASK_COPY)) {
                explained.add(partition.topicId());
            }
        }
        Map<Uuid, ReportedTopic.Builder> topics = new HashMap<>();
        int texts = 0;
        for (Map.Entry<TopicIdPartition, ReplicaReport> each : replicas.entrySet()) {
            TopicIdPartition partition = each.getKey();
            ReportedReplica.Builder replica = each.getValue()
                    .measure(sources.logDirs, failures.get(partition), explained.contains(partition.topicId())).toBuilder();
            for (ReportedFailure.Builder failure : replica.getFailuresBuilderList()) {
                if (++texts > MAX_ERROR_TEXTS) {
                    failure.clearError();
                }
            }
            topics.computeIfAbsent(partition.topicId(), id -> ReportedTopic.newBuilder().setTopicId(id.toString()).setName(partition.topic()))
                    .addReplicas(replica);
        }
        KafkaBrokerReport.Builder report = KafkaBrokerReport.newBuilder()
                .setClusterId(settings.clusterId().orElseThrow())
                .setBrokerId(settings.brokerNumber().orElseThrow())
                .setReadsOnlyOwnSegments(storage.filter(each -> !each.hasPrevious()).isPresent())
                .setLevel(ClusterLevel.LATEST)
                .setKafkaVersion(RELEASE.name())
                .putAllShieldProblems(SHIELDS.problems())
                .setPendingDeletions(sources.deletions.count())
                .setDeletionError(sources.deletions.count() == 0 ? "" : sources.deletions.lastError());
        hasAuthorizer.ifPresent(report::setHasAuthorizer);
        report.addAllUnreachable(caller.unreachable());
        if (storage.isPresent()) {
            report.mergeFrom(storage.get().network());
        }
        sources.views.failure().ifPresent(failure -> report.setWatchError(failure.text()).setWatchFailingMs(
                TimeUnit.NANOSECONDS.toMillis(Math.min(System.nanoTime() - failure.sinceNanos(), System.nanoTime() - failedNanos))));
        topics.values().forEach(report::addTopics);
        return report.build();
    }
}
