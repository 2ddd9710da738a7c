import io.aquifer.kafka.GrpcRemoteLogMetadataManager;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.management.ManagementFactory;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.ExecutionException;
import java.util.stream.Collectors;
import javax.management.Attribute;
import javax.management.MBeanAttributeInfo;
import javax.management.MBeanServer;
import javax.management.ObjectName;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentId;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadataUpdate;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentState;

/**
 * Brokers that consist of the plugin's metadata manager and a log directory. Leaders have the files that their reports are made from.
 *
 * <p>Arguments: ENDPOINT FOLDER BROKERS PARTITIONS LOCAL_START. Each line of input is a command, and is answered with the sums of the
 * managers' metrics as JSON: {@code assign NAME=ID...} gives topics three replicas, {@code copy} records one copy on each broker, and
 * {@code state} does nothing.
 */
public final class SimulatedBrokers {
    private static final int REPLICAS = 3;

    private final List<GrpcRemoteLogMetadataManager> managers = new ArrayList<>();
    private final Map<Integer, TopicIdPartition> firstLed = new HashMap<>();
    private final Path folder;
    private final int partitions;
    private final long localStart;
    private int assigned;
    private long copiedEnd;
    private long failedCopies;

    private SimulatedBrokers(String[] arguments) throws Exception {
        folder = Path.of(arguments[1]);
        partitions = Integer.parseInt(arguments[3]);
        localStart = Long.parseLong(arguments[4]);
        copiedEnd = localStart;
        for (int broker = 0; broker < Integer.parseInt(arguments[2]); broker++) {
            GrpcRemoteLogMetadataManager manager = new GrpcRemoteLogMetadataManager();
            manager.configure(Map.of("broker.id", broker, "cluster.id", "simulated", "aquifer.metadata.endpoints", arguments[0],
                    "log.dir", Files.createDirectories(logDir(broker)).toString()));
            managers.add(manager);
        }
    }

    public static void main(String[] arguments) throws Exception {
        SimulatedBrokers brokers = new SimulatedBrokers(arguments);
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            List<String> words = List.of(line.split(" "));
            if (words.get(0).equals("assign")) {
                brokers.assign(words.subList(1, words.size()));
            } else if (words.get(0).equals("copy")) {
                brokers.copy();
            }
            System.out.println(brokers.state());
        }
    }

    private Path logDir(int broker) {
        return folder.resolve("broker-" + broker);
    }

    private void assign(List<String> topics) throws Exception {
        Map<Integer, Set<TopicIdPartition>> leaders = new HashMap<>();
        Map<Integer, Set<TopicIdPartition>> followers = new HashMap<>();
        for (String topic : topics) {
            for (int number = 0; number < partitions; number++, assigned++) {
                TopicIdPartition partition = new TopicIdPartition(Uuid.fromString(topic.split("=")[1]), number, topic.split("=")[0]);
                for (int replica = 0; replica < REPLICAS; replica++) {
                    (replica == 0 ? leaders : followers).computeIfAbsent((assigned + replica) % managers.size(), broker -> new HashSet<>()).add(partition);
                }
                firstLed.putIfAbsent(assigned % managers.size(), partition);
                Path log = Files.createDirectory(logDir(assigned % managers.size()).resolve(partition.topicPartition().toString()));
                Files.createFile(log.resolve(String.format("%020d.log", localStart)));
                Files.writeString(log.resolve("leader-epoch-checkpoint"), "0\n1\n0 0\n");
            }
        }
        for (int broker = 0; broker < managers.size(); broker++) {
            managers.get(broker).onPartitionLeadershipChanges(leaders.getOrDefault(broker, Set.of()), followers.getOrDefault(broker, Set.of()));
        }
    }

    private void copy() throws Exception {
        long start = copiedEnd++;
        long nowMs = System.currentTimeMillis();
        for (Map.Entry<Integer, TopicIdPartition> led : firstLed.entrySet()) {
            GrpcRemoteLogMetadataManager manager = managers.get(led.getKey());
            RemoteLogSegmentId id = new RemoteLogSegmentId(led.getValue(), Uuid.randomUuid());
            try {
                manager.addRemoteLogSegmentMetadata(
                        new RemoteLogSegmentMetadata(id, start, start, nowMs, led.getKey(), nowMs, 1, Map.of(0, start))).get();
                manager.updateRemoteLogSegmentMetadata(new RemoteLogSegmentMetadataUpdate(
                        id, nowMs, Optional.empty(), RemoteLogSegmentState.COPY_SEGMENT_FINISHED, led.getKey())).get();
            } catch (ExecutionException error) {
                failedCopies++;
            }
        }
    }

    private String state() throws Exception {
        MBeanServer server = ManagementFactory.getPlatformMBeanServer();
        Map<String, Long> sums = new TreeMap<>(Map.of("FailedCopies", failedCopies));
        for (ObjectName bean : server.queryNames(new ObjectName("io.aquifer.kafka:*"), null)) {
            String[] names = List.of(server.getMBeanInfo(bean).getAttributes()).stream().map(MBeanAttributeInfo::getName).toArray(String[]::new);
            for (Attribute attribute : server.getAttributes(bean, names).asList()) {
                sums.merge(attribute.getName(), (Long) attribute.getValue(), Long::sum);
            }
        }
        return sums.entrySet().stream().map(sum -> '"' + sum.getKey() + "\": " + sum.getValue()).collect(Collectors.joining(", ", "{", "}"));
    }
}
