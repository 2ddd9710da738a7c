package io.aquifer.kafka.support;

import java.util.concurrent.Callable;

/** Has the frames by which the plugin knows its callers. The tests with real brokers check that Kafka has them too. */
public final class ReplicaManager {
    private ReplicaManager() {
    }

    /** Makes a call as a step of the deletion. */
    public static <T> T stopPartitions(Callable<T> step) throws Exception {
        return RemoteLogManager.deleteRemoteLogPartition(step);
    }

    /** Makes a call as a step of a lookup by timestamp. */
    public static <T> T fetchOffset(Callable<T> step) throws Exception {
        return RemoteLogManager.findOffsetByTimestamp(step);
    }
}

final class RemoteLogManager {
    private RemoteLogManager() {
    }

    static <T> T deleteRemoteLogPartition(Callable<T> step) throws Exception {
        return step.call();
    }

    static <T> T findOffsetByTimestamp(Callable<T> step) throws Exception {
        return step.call();
    }
}
