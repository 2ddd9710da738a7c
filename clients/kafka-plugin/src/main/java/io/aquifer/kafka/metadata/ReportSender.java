package io.aquifer.kafka.metadata;

import aquifer.metadata.v1.KafkaClusterServiceGrpc;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.KafkaBrokerReport;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReplicaIndex;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportKafkaBrokerRequest;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportKafkaBrokerUnchangedRequest;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportedLog;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportedReplica;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportedTopic;
import io.aquifer.kafka.rpc.Caller;
import io.aquifer.kafka.rpc.RpcException;
import io.aquifer.kafka.telemetry.Operation;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.Uuid;

/**
 * Sends a report and its claims relative to the last one, so that the service's work follows what has changed. It starts over if the
 * service does not have that one, since the database may have been replaced or the cluster forgotten. Not thread-safe.
 */
final class ReportSender {
    /** It also starts over after about this time, which repairs whatever else has changed the service's rows. */
    private static final long START_OVER_NANOS = TimeUnit.MINUTES.toNanos(10);

    private final Caller caller;
    private final TopicClaims claims;
    private KafkaBrokerReport stored;
    private long revision;
    private long startOverNanos;
    private long restedMs;

    ReportSender(Caller caller, TopicClaims claims) {
        this.caller = caller;
        this.claims = claims;
    }

    /** Returns once the service has the request's report. */
    void send(Operation operation, ReportKafkaBrokerRequest request) throws RpcException {
        restedMs = request.getRestedMs();
        Set<Uuid> topicIds = request.getReport().getTopicsList().stream().map(topic -> Uuid.fromString(topic.getTopicId())).collect(Collectors.toSet());
        // The service has ignored the leaders of a topic while it was another cluster's.
        boolean startsOver = revision == 0 || System.nanoTime() - startOverNanos > 0 || claims.claimMissing(operation, caller, topicIds);
        revision = startsOver ? 0 : sendChanges(operation, request);
        if (revision == 0) {
            claims.renew(operation, caller, topicIds);
            revision = sendReport(operation, request);
            startOverNanos = System.nanoTime() + ThreadLocalRandom.current().nextLong(START_OVER_NANOS / 2, START_OVER_NANOS);
        }
        stored = request.getReport();
    }

    /** Returns the report's revision, or 0 if the service does not have the last one. */
    private long sendChanges(Operation operation, ReportKafkaBrokerRequest request) throws RpcException {
        KafkaBrokerReport report = request.getReport();
        if (!report.equals(stored) || request.getFinalLogStartsCount() > 0) {
            return sendReport(operation, withChangedLeaders(request));
        }
        var unchanged = ReportKafkaBrokerUnchangedRequest.newBuilder().setClusterId(report.getClusterId()).setBrokerId(report.getBrokerId())
                .setRevision(revision);
        return caller.unaryWithFreshRequests(operation, null, KafkaClusterServiceGrpc.getReportKafkaBrokerUnchangedMethod(),
                () -> unchanged.setRestedMs(takeRestedMs()).build()).getIsKnown() ? revision : 0;
    }

    private long sendReport(Operation operation, ReportKafkaBrokerRequest request) throws RpcException {
        return caller.unaryWithFreshRequests(operation, null, KafkaClusterServiceGrpc.getReportKafkaBrokerMethod(),
                () -> request.toBuilder().setRestedMs(takeRestedMs()).build()).getRevision();
    }

    /**
     * Returns the rest before this report for its first attempt, and then 0. The service adds it to the time of the last report that it
     * stored, which may be an attempt whose response was lost, and would then take the log ends for newer than they are.
     */
    private long takeRestedMs() {
        long rested = restedMs;
        restedMs = 0;
        return rested;
    }

    private ReportKafkaBrokerRequest withChangedLeaders(ReportKafkaBrokerRequest request) {
        Map<TopicIdPartition, ReportedLog> before = FinalLogStarts.ledIn(stored);
        ReportKafkaBrokerRequest.Builder relative = request.toBuilder().setPreviousRevision(revision);
        for (int topicIndex = 0; topicIndex < request.getReport().getTopicsCount(); topicIndex++) {
            ReportedTopic topic = request.getReport().getTopics(topicIndex);
            Uuid topicId = Uuid.fromString(topic.getTopicId());
            for (int replicaIndex = 0; replicaIndex < topic.getReplicasCount(); replicaIndex++) {
                ReportedReplica replica = topic.getReplicas(replicaIndex);
                if (replica.hasLed() && differs(replica.getLed(), before.get(new TopicIdPartition(topicId, replica.getPartition(), topic.getName())))) {
                    relative.addChangedLeaders(ReplicaIndex.newBuilder().setTopic(topicIndex).setReplica(replicaIndex));
                }
            }
        }
        return relative.build();
    }

    private static boolean differs(ReportedLog log, ReportedLog before) {
        return before == null || log.getLeaderEpoch() != before.getLeaderEpoch() || log.getLogStartOffset() != before.getLogStartOffset()
                || !log.getLatestEpochsMap().equals(before.getLatestEpochsMap());
    }
}
