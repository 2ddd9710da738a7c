package io.aquifer.kafka.storage;

import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.telemetry.JmxBean;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.util.Optional;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;

/**
 * What the metadata manager needs of the broker's storage manager. Kafka loads them with separate class loaders, so they meet in JMX,
 * and the methods use only types of Java and Kafka.
 */
public interface StorageLink {
    /** The type in the name of the storage manager's bean. */
    String MANAGER = "GrpcRemoteStorageManager";

    /** Deletes a segment of either plugin; idempotent. */
    void delete(RemoteLogSegmentMetadata segment) throws RemoteStorageException;

    /** Returns if the indexes from which a new replica starts are in memory, and otherwise throws a retriable error soon. */
    void prepareReplica(RemoteLogSegmentMetadata segment) throws RemoteStorageException;

    /**
     * Whether the segment is proven to have no aborted transaction.
     *
     * @throws RemoteStorageException it cannot be read, so the answer is not known.
     */
    boolean lacksTransactionIndex(RemoteLogSegmentMetadata segment) throws RemoteStorageException;

    /** An encoded {@code ReportedReplica} with only the partition's failures. */
    byte[] failures(TopicIdPartition partition);

    /** An encoded {@code KafkaBrokerReport} with only the preferred zone, the unreachable storage replicas and the reached limits. */
    byte[] network();

    /** Whether there is a previous manager. */
    boolean hasPrevious();

    /** Whether new copies go to the previous manager. */
    boolean copiesToPrevious();

    /** Empty if the broker's storage manager is not Aquifer's. */
    static Optional<StorageLink> find(Settings settings) {
        return JmxBean.shared(MANAGER, settings.brokerId()).map(StorageLink::proxy);
    }

    private static StorageLink proxy(Object other) {
        ClassLoader loader = other.getClass().getClassLoader();
        return (StorageLink) Proxy.newProxyInstance(StorageLink.class.getClassLoader(), new Class<?>[] {StorageLink.class}, (self, method, arguments) -> {
            Thread thread = Thread.currentThread();
            ClassLoader before = thread.getContextClassLoader();
            thread.setContextClassLoader(loader);
            try {
                return loader.loadClass(StorageLink.class.getName()).getMethod(method.getName(), method.getParameterTypes()).invoke(other, arguments);
            } catch (InvocationTargetException error) {
                throw error.getCause();
            } finally {
                thread.setContextClassLoader(before);
            }
        });
    }
}
