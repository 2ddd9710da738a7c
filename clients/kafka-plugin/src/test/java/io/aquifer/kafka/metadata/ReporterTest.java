package io.aquifer.kafka.metadata;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import aquifer.metadata.v1.KafkaClusterServiceGrpc.KafkaClusterServiceImplBase;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ClaimKafkaTopicsRequest;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ClaimKafkaTopicsResponse;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.KafkaBrokerReport;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportKafkaBrokerRequest;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportKafkaBrokerResponse;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportKafkaBrokerUnchangedRequest;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportKafkaBrokerUnchangedResponse;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportedLog;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportedReplica;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportedTopic;
import io.aquifer.kafka.GrpcRemoteLogMetadataManager;
import io.aquifer.kafka.GrpcRemoteStorageManager;
import io.aquifer.kafka.config.Role;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.rpc.Caller;
import io.aquifer.kafka.rpc.ClusterLevel;
import io.aquifer.kafka.rpc.Endpoints;
import io.aquifer.kafka.support.BuiltSegment;
import io.aquifer.kafka.support.CuttingProxy;
import io.aquifer.kafka.support.Eventually;
import io.aquifer.kafka.support.ScriptedHealth;
import io.aquifer.kafka.support.ScriptedMetadata;
import io.aquifer.kafka.support.ScriptedStorage;
import io.aquifer.kafka.telemetry.Operation;
import io.aquifer.kafka.telemetry.Telemetry;
import io.grpc.Status;
import io.grpc.stub.StreamObserver;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.config.ConfigException;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentId;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** What a broker's reports cost, and what they say of the watch. */
class ReporterTest {
    private final TopicIdPartition partition = BuiltSegment.partition();
    private final Reports reports = new Reports();
    private ScriptedMetadata service;

    @BeforeEach
    void start() throws Exception {
        service = new ScriptedMetadata(reports);
    }

    @AfterEach
    void stop() {
        service.close();
    }

    @Test
    void onlyChangesAreSentUntilTheServiceLosesTheReportOrATopicChangesHands() throws Exception {
        Settings settings = Settings.parse(Role.METADATA, Map.of("aquifer.metadata.endpoints", service.address(), "cluster.id", "own"));
        try (Endpoints endpoints = Endpoints.open(settings); Telemetry telemetry = new Telemetry(settings, "ReporterTest");
                Operation operation = telemetry.routine("report")) {
            Caller caller = new Caller(endpoints, settings);
            ReportSender sender = new ReportSender(caller, new TopicClaims(caller, settings.clusterId()));
            sender.send(operation, withLogStarts(0, 0));
            sender.send(operation, withLogStarts(0, 0));
            sender.send(operation, withLogStarts(0, 7));
            assertEquals(List.of("claim", "full", "unchanged", "changed [1]"), reports.calls);

            reports.calls.clear();
            reports.revision = 99;
            reports.otherOwners = Map.of(partition.topicId().toString(), "other");
            sender.send(operation, withLogStarts(0, 7));
            sender.send(operation, withLogStarts(0, 7));
            reports.otherOwners = Map.of();
            sender.send(operation, withLogStarts(0, 7));
            assertEquals(List.of("unchanged", "claim", "full", "claim", "unchanged", "claim", "claim", "full"), reports.calls);
        }
    }

    @Test
    void levelIsReportedAndAJarThatIsTooOldDoesNotStart() throws Exception {
        Map<String, String> configs = Map.of("aquifer.metadata.endpoints", service.address(), "cluster.id", "own", "broker.id", "1");
        try (GrpcRemoteLogMetadataManager manager = new GrpcRemoteLogMetadataManager()) {
            manager.configure(configs);
            Eventually.eventually("the level is reported", () -> reports.last.getLevel() == ClusterLevel.LATEST);
        }
        reports.refusesLevel = true;
        try (GrpcRemoteLogMetadataManager manager = new GrpcRemoteLogMetadataManager()) {
            assertThrows(ConfigException.class, () -> manager.configure(configs));
        }
    }

    @Test
    void repeatedReportClaimsNoRest() throws Exception {
        Settings settings = Settings.parse(Role.METADATA, Map.of("aquifer.metadata.endpoints", service.address(), "cluster.id", "own"));
        try (Endpoints endpoints = Endpoints.open(settings); Telemetry telemetry = new Telemetry(settings, "ReporterTest");
                Operation operation = telemetry.routine("report")) {
            Caller caller = new Caller(endpoints, settings);
            ReportSender sender = new ReportSender(caller, new TopicClaims(caller, settings.clusterId()));
            reports.losesResponse = true;
            sender.send(operation, withLogStarts(0).toBuilder().setRestedMs(5000).build());
            assertEquals(List.of(5000L, 0L), reports.rests);
        }
    }

    @Test
    void refusalIsReportedUntilTheWatchWorks() throws Exception {
        service.refuseStreams(Status.PERMISSION_DENIED.withDescription("no such role"));
        try (GrpcRemoteLogMetadataManager manager = new GrpcRemoteLogMetadataManager()) {
            manager.configure(Map.of("aquifer.metadata.endpoints", service.address(), "cluster.id", "own", "broker.id", "1"));
            manager.onPartitionLeadershipChanges(Set.of(partition), Set.of());
            Eventually.eventually("the failure is reported", () -> reports.last.getWatchError().contains("no such role"));
            service.refuseStreams(null);
            Eventually.eventually("the partition is ready", () -> manager.isReady(partition));
            manager.onPartitionLeadershipChanges(Set.of(partition), Set.of());
            Eventually.eventually("the failure has ended", () -> reports.last.getWatchError().isEmpty());
        }
    }

    @Test
    void watchAndWriteLeaveASilentReplicaWhichIsReported() throws Exception {
        ScriptedHealth health = new ScriptedHealth();
        health.zone = "a";
        try (ScriptedMetadata near = new ScriptedMetadata(health); CuttingProxy path = new CuttingProxy(near.address());
                GrpcRemoteStorageManager storage = new GrpcRemoteStorageManager();
                GrpcRemoteLogMetadataManager manager = new GrpcRemoteLogMetadataManager()) {
            Map<String, String> configs = Map.of("cluster.id", "own", "broker.id", "1", "aquifer.zone", "a",
                    "aquifer.metadata.endpoints", path.address() + "," + service.address(), "aquifer.storage.endpoints", path.address(),
                    "aquifer.keepalive.ms", "3600000", "aquifer.deadline.ms", "3600000");
            manager.configure(configs);
            health.awaitProbe();
            manager.onPartitionLeadershipChanges(Set.of(partition), Set.of());
            Eventually.eventually("the partition is ready", () -> manager.isReady(partition));
            assertEquals(0, service.streams());

            path.freeze();
            storage.configure(configs);
            var segment = new RemoteLogSegmentMetadata(new RemoteLogSegmentId(partition, Uuid.randomUuid()), 0, 99, 1, 1, 1, 10, Map.of(0, 0L));
            service.acknowledgeWrites();
            service.put(1, segment);
            manager.addRemoteLogSegmentMetadata(segment).get(60, TimeUnit.SECONDS);
            Eventually.eventually("both are reported", () -> reports.last.getUnreachableCount() == 2);
            assertEquals(List.of("metadata " + path.address(), "storage " + path.address()),
                    reports.last.getUnreachableList().stream().map(peer -> peer.getService() + " " + peer.getAddress()).toList());
            assertEquals("a", reports.last.getZone());
        }
    }

    @Test
    void copyThatDoesNotSeeItsOwnWriteIsReported(@TempDir Path logDir) throws Exception {
        Path log = Files.createDirectory(logDir.resolve(partition.topicPartition().toString()));
        Files.createFile(log.resolve("00000000000000000000.log"));
        Files.createFile(log.resolve("00000000000000000100.log"));
        Files.writeString(log.resolve("leader-epoch-checkpoint"), "0\n1\n0 0\n");
        service.acknowledgeWrites();
        try (GrpcRemoteLogMetadataManager manager = new GrpcRemoteLogMetadataManager()) {
            manager.configure(Map.of("aquifer.metadata.endpoints", service.address(), "cluster.id", "own", "broker.id", "1",
                    "log.dir", logDir.toString(), "aquifer.metadata.visible.wait.ms", "50"));
            manager.onPartitionLeadershipChanges(Set.of(partition), Set.of());
            var copy = manager.addRemoteLogSegmentMetadata(new RemoteLogSegmentMetadata(
                    new RemoteLogSegmentId(partition, Uuid.randomUuid()), 0, 99, 1, 1, 1, 10, Map.of(0, 0L)));
            assertThrows(ExecutionException.class, () -> copy.get(60, TimeUnit.SECONDS));
            manager.onPartitionLeadershipChanges(Set.of(partition), Set.of());
            Eventually.eventually("a failure is reported", () ->
                    reports.last.getTopicsCount() == 1 && reports.last.getTopics(0).getReplicas(0).getFailuresCount() == 1);
            assertTrue(reports.last.getTopics(0).getReplicas(0).getFailures(0).getError().contains("did not appear"));
        }
    }

    private ReportKafkaBrokerRequest withLogStarts(long... logStarts) {
        ReportedTopic.Builder topic = ReportedTopic.newBuilder().setTopicId(partition.topicId().toString()).setName(partition.topic());
        for (long logStart : logStarts) {
            topic.addReplicas(ReportedReplica.newBuilder().setPartition(topic.getReplicasCount())
                    .setLed(ReportedLog.newBuilder().setLogStartOffset(logStart)));
        }
        return ReportKafkaBrokerRequest.newBuilder().setReport(KafkaBrokerReport.newBuilder().setClusterId("own").addTopics(topic)).build();
    }

    private static final class Reports extends KafkaClusterServiceImplBase {
        private final List<String> calls = new CopyOnWriteArrayList<>();
        private volatile KafkaBrokerReport last = KafkaBrokerReport.getDefaultInstance();
        private volatile Map<String, String> otherOwners = Map.of();
        private final List<Long> rests = new CopyOnWriteArrayList<>();
        private volatile long revision;
        private volatile boolean losesResponse;
        private volatile boolean refusesLevel;

        @Override
        public void reportKafkaBroker(ReportKafkaBrokerRequest request, StreamObserver<ReportKafkaBrokerResponse> observer) {
            last = request.getReport();
            rests.add((long) request.getRestedMs());
            if (losesResponse) {
                losesResponse = false;
                observer.onError(Status.UNAVAILABLE.asException());
                return;
            }
            List<Integer> changed = request.getChangedLeadersList().stream().map(place -> place.getReplica()).toList();
            answer(request.getPreviousRevision() == 0 ? "full" : "changed " + changed, observer,
                    ReportKafkaBrokerResponse.newBuilder().setRevision(++revision).build());
        }

        @Override
        public void reportKafkaBrokerUnchanged(
                ReportKafkaBrokerUnchangedRequest request, StreamObserver<ReportKafkaBrokerUnchangedResponse> observer) {
            answer("unchanged", observer, ReportKafkaBrokerUnchangedResponse.newBuilder().setIsKnown(request.getRevision() == revision).build());
        }

        @Override
        public void claimKafkaTopics(ClaimKafkaTopicsRequest request, StreamObserver<ClaimKafkaTopicsResponse> observer) {
            if (refusesLevel) {
                observer.onError(ScriptedStorage.error(Status.Code.INVALID_ARGUMENT, "INVALID_CONFIGURATION", null));
                return;
            }
            answer("claim", observer, ClaimKafkaTopicsResponse.newBuilder().putAllOtherOwners(otherOwners).build());
        }

        private <T> void answer(String call, StreamObserver<T> observer, T response) {
            calls.add(call);
            observer.onNext(response);
            observer.onCompleted();
        }
    }
}
