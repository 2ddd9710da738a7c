package io.aquifer.kafka.metadata;

import aquifer.metadata.v1.KafkaClusterServiceGrpc;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ClaimKafkaTopicsRequest;
import io.aquifer.kafka.config.SettingsException;
import io.aquifer.kafka.rpc.Caller;
import io.aquifer.kafka.rpc.RpcException;
import io.aquifer.kafka.telemetry.Operation;
import io.aquifer.kafka.telemetry.Telemetry;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Collectors;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.Uuid;

/** Keeps a copy of a cluster, which has its topic ids under another cluster id, from changing the original's segments. Thread-safe. */
final class TopicClaims {
    private static final Duration LEVEL_CHECK = Duration.ofSeconds(2);

    private final Caller caller;
    private final Optional<String> clusterId;
    private final Map<Uuid, String> owners = new ConcurrentHashMap<>();

    TopicClaims(Caller caller, Optional<String> clusterId) {
        this.caller = caller;
        this.clusterId = clusterId;
    }

    /**
     * Asks whether this jar is new enough for the cluster level. An outage must not keep Kafka from starting, so it passes; the later
     * claims, which precede every change of a segment, are refused in the same way.
     *
     * @throws SettingsException the jar is too old.
     */
    void checkLevel(Telemetry telemetry) {
        if (clusterId.isEmpty()) {
            return;
        }
        try (Operation operation = telemetry.routine("report")) {
            claim(operation, caller.within(LEVEL_CHECK), Set.of());
        } catch (RpcException error) {
            if (error.reason().equals("INVALID_CONFIGURATION")) {
                throw new SettingsException("Aquifer's plugin does not start: " + error.getMessage());
            }
        }
    }

    /** Returns if the partition's topic is this cluster's. Asks the service the first time. */
    void require(Operation operation, TopicIdPartition partition) throws RpcException {
        if (clusterId.isEmpty()) {
            return;
        }
        String owner = ownerOf(operation, partition);
        if (!owner.equals(clusterId.get())) {
            throw RpcException.ofAnotherCluster("topic " + partition.topic() + " belongs to cluster " + owner + "; see `aquifer status`");
        }
    }

    /** Whether the partition's topic is this cluster's. Asks the service the first time. */
    boolean isOwn(Operation operation, TopicIdPartition partition) throws RpcException {
        return ownerOf(operation, partition).equals(clusterId.orElseThrow());
    }

    /** Claims all topics of the broker again, since the database may have been replaced, or an owner forgotten. */
    void renew(Operation operation, Caller hurried, Set<Uuid> topicIds) throws RpcException {
        owners.keySet().retainAll(topicIds);
        if (!topicIds.isEmpty()) {
            claim(operation, hurried, topicIds);
        }
    }

    /** Claims the broker's topics that are new or another cluster's, and returns whether one of the latter has changed hands. */
    boolean claimMissing(Operation operation, Caller hurried, Set<Uuid> topicIds) throws RpcException {
        owners.keySet().retainAll(topicIds);
        Map<Uuid, String> before = new HashMap<>(owners);
        Set<Uuid> missing = topicIds.stream().filter(id -> !clusterId.orElseThrow().equals(before.get(id))).collect(Collectors.toSet());
        return !missing.isEmpty() && claim(operation, hurried, missing).entrySet().stream()
                .anyMatch(owner -> !owner.getValue().equals(before.getOrDefault(owner.getKey(), owner.getValue())));
    }

    private String ownerOf(Operation operation, TopicIdPartition partition) throws RpcException {
        String owner = owners.get(partition.topicId());
        return owner != null ? owner : claim(operation, caller, Set.of(partition.topicId())).get(partition.topicId());
    }

    private Map<Uuid, String> claim(Operation operation, Caller through, Set<Uuid> topicIds) throws RpcException {
        String own = clusterId.orElseThrow();
        var request = ClaimKafkaTopicsRequest.newBuilder().setClusterId(own).addAllTopicIds(topicIds.stream().map(Uuid::toString).toList());
        Map<String, String> others = through.unary(operation, null, KafkaClusterServiceGrpc.getClaimKafkaTopicsMethod(), request.build())
                .getOtherOwnersMap();
        Map<Uuid, String> found = topicIds.stream().collect(Collectors.toMap(each -> each, each -> others.getOrDefault(each.toString(), own)));
        owners.putAll(found);
        return found;
    }
}
