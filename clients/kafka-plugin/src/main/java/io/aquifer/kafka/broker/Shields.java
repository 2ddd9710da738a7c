package io.aquifer.kafka.broker;

import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.Map;
import java.util.TreeMap;
import org.apache.kafka.common.TopicIdPartition;
import org.slf4j.LoggerFactory;

/**
 * Tests whether this Kafka has the private names on which each shield against its faults relies. Without one, the shield would do
 * nothing and say nothing. No class of Kafka is initialized. Immutable.
 */
public final class Shields {
    /** Kafka moves classes from Scala to Java, and to other packages. Release 4.0 has both logs, and uses the first. */
    private static final String[] LOG = {"kafka.log.UnifiedLog", "org.apache.kafka.storage.internals.log.UnifiedLog"};
    private static final String[] MANAGER = {"org.apache.kafka.server.log.remote.storage.RemoteLogManager", "kafka.log.remote.RemoteLogManager"};

    /** The only shield that needs no log. */
    private static final String SCAN = "KAFKA-16780";

    @FunctionalInterface
    private interface Test {
        void run() throws ReflectiveOperationException, IOException;
    }

    private final ClassLoader kafka;
    private final Map<String, String> atStart = new TreeMap<>();

    /** Tests the classes of a loader, and logs a warning for each shield that lacks something. */
    public Shields(ClassLoader kafka) {
        this.kafka = kafka;
        test("KAFKA-20732", this::testRetention);
        test("outdated-copied-offset", this::testRetention);
        test("tiering-enabled-again", this::testUnsetting);
        test("discarded-producer-snapshot", this::testProducers);
        test(SCAN, this::testScan);
    }

    /** The result for this JVM's broker. Each manager has a class loader of its own, and so runs the tests by itself. */
    public static Shields ofBroker() {
        return new Shields(TopicIdPartition.class.getClassLoader());
    }

    /** Number of shields that lack something. */
    public long brokenCount() {
        return problems().values().stream().filter(problem -> !problem.isEmpty()).count();
    }

    /** What each shield lacks, by the fault's key; empty for one that lacks nothing. Only a running log shows whether it can be reached. */
    public Map<String, String> problems() {
        Map<String, String> problems = new TreeMap<>(atStart);
        problems.replaceAll((fault, problem) -> problem.isEmpty() && !fault.equals(SCAN) ? LiveLogs.mismatch() : problem);
        return problems;
    }

    private void test(String fault, Test test) {
        try {
            if (!fault.equals(SCAN)) {
                testLiveLogs();
            }
            test.run();
            atStart.put(fault, "");
        } catch (ReflectiveOperationException | IOException | RuntimeException | LinkageError error) {
            atStart.put(fault, LiveLogs.describe(error));
            LoggerFactory.getLogger(Shields.class).warn("The shield against {} does not work in this Kafka ({}); use a supported release",
                    fault, atStart.get(fault));
        }
    }

    private void testLiveLogs() throws ReflectiveOperationException, IOException {
        if (!KafkaMetrics.isReadable()) {
            throw new ClassNotFoundException("KafkaYammerMetrics");
        }
        Class<?> partition = find("kafka.cluster.Partition");
        partition.getMethod("log");
        partition.getMethod("futureLog");
        requireText(partition, KafkaMetrics.PARTITION_GAUGE);
        for (String method : new String[] {"logStartOffset", "logEndOffset", "dir"}) {
            find(LOG).getMethod(method);
        }
    }

    private void testRetention() throws ReflectiveOperationException, IOException {
        requireText(find(find(MANAGER).getName() + "$" + KafkaCaller.EXPIRATION_TASK), "listRemoteLogSegments");
        CopiedOffsets.offsetField(find(LOG));
    }

    private void testUnsetting() throws ReflectiveOperationException {
        requireMethod(find(MANAGER), KafkaCaller.DELETING_METHOD);
        find("kafka.server" + KafkaCaller.REPLICA_MANAGER);
        CopiedOffsets.offsetField(find(LOG));
    }

    private void testProducers() throws ReflectiveOperationException, IOException {
        requireMethod(find("kafka.server." + KafkaCaller.RESTORING_CLASS), KafkaCaller.RESTORING_METHOD);
        requireText(find("kafka.server.ReplicaAlterLogDirsManager"), KafkaCaller.MOVING_THREAD);
        RestoredProducers.deleting(find(LOG).getMethod(RestoredProducers.STATE_MANAGER).getReturnType());
    }

    private void testScan() throws ReflectiveOperationException {
        if (!KafkaCaller.SKIPS_BY_ITSELF) {
            requireMethod(find(MANAGER), KafkaCaller.SCANNING_METHOD);
            requireMethod(find(MANAGER), KafkaCaller.STEPPING_METHOD);
        }
    }

    /** The first of these classes that exists. */
    private Class<?> find(String... names) throws ClassNotFoundException {
        try {
            return Class.forName(names[0], false, kafka);
        } catch (ClassNotFoundException error) {
            if (names.length == 1) {
                throw error;
            }
            return find(Arrays.copyOfRange(names, 1, names.length));
        }
    }

    private static void requireMethod(Class<?> type, String name) throws NoSuchMethodException {
        if (Arrays.stream(type.getDeclaredMethods()).noneMatch(method -> method.getName().equals(name))) {
            throw new NoSuchMethodException(type.getName() + "." + name);
        }
    }

    /** Requires a constant in a class's file, such as the name of a thread that it starts or of a method that it calls. */
    private void requireText(Class<?> type, String text) throws IOException, NoSuchFieldException {
        try (InputStream file = kafka.getResourceAsStream(type.getName().replace('.', '/') + ".class")) {
            if (file == null || !new String(file.readAllBytes(), StandardCharsets.ISO_8859_1).contains(text)) {
                throw new NoSuchFieldException(text + " in " + type.getName());
            }
        }
    }
}
