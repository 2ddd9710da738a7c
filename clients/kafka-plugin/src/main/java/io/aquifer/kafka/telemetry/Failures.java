package io.aquifer.kafka.telemetry;

import aquifer.metadata.v1.KafkaClusterServiceOuterClass.KafkaTask;
import aquifer.metadata.v1.KafkaClusterServiceOuterClass.ReportedFailure;
import com.google.common.base.Ascii;
import com.google.common.base.Throwables;
import com.google.common.cache.Cache;
import com.google.common.cache.CacheBuilder;
import io.aquifer.kafka.rpc.RpcException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.common.TopicIdPartition;

/** The failures of each partition's tasks since their last success, for the broker's report. Thread-safe. */
public final class Failures {
    private static final int MAX_TEXT = 500;
    /** Kafka may never repeat a task, so a failure counts only for longer than an attempt and the pause after it usually take. */
    private static final Map<KafkaTask, Long> KEPT_S = Map.of(
            KafkaTask.KAFKA_TASK_COPY, 900L, KafkaTask.KAFKA_TASK_EXPIRATION, 90L, KafkaTask.KAFKA_TASK_READ, 60L);

    private record Key(TopicIdPartition partition, KafkaTask task) {
    }

    private record Run(int count, long firstNanos, long lastNanos, String reason, String text, long offset) {
        boolean isCurrent(KafkaTask task) {
            return System.nanoTime() - lastNanos < TimeUnit.SECONDS.toNanos(KEPT_S.get(task));
        }
    }

    private final Cache<Key, Run> runs = CacheBuilder.newBuilder().expireAfterWrite(1, TimeUnit.HOURS).build();

    /** A text of limited length. */
    public static String textOf(Throwable error) {
        return Ascii.truncate(error.getMessage() == null ? error.toString() : error.getMessage(), MAX_TEXT, "...");
    }

    /** Records a failure and returns it. A task that Kafka cancelled is not recorded. */
    public <E extends Throwable> E failed(TopicIdPartition partition, KafkaTask task, E error) {
        return failed(partition, task, error, 0);
    }

    /** The same, with the last offset of the segment. */
    public <E extends Throwable> E failed(TopicIdPartition partition, KafkaTask task, E error, long offset) {
        if (!Thread.currentThread().isInterrupted()) {
            String reason = Throwables.getCausalChain(error).stream().filter(RpcException.class::isInstance)
                    .map(each -> ((RpcException) each).reason()).findFirst().orElse("INTERNAL");
            long now = System.nanoTime();
            runs.asMap().compute(new Key(partition, task), (key, before) -> before == null || !before.isCurrent(task)
                    ? new Run(1, now, now, reason, textOf(error), offset)
                    : new Run(before.count + 1, before.firstNanos, now, reason, textOf(error), offset));
        }
        return error;
    }

    /** Ends the task's run of failures. */
    public void succeeded(TopicIdPartition partition, KafkaTask task) {
        runs.invalidate(new Key(partition, task));
    }

    /** The partition's failing tasks. */
    public List<ReportedFailure> of(TopicIdPartition partition) {
        List<ReportedFailure> found = new ArrayList<>();
        for (KafkaTask task : KEPT_S.keySet()) {
            Run run = runs.getIfPresent(new Key(partition, task));
            if (run != null && run.isCurrent(task)) {
                found.add(ReportedFailure.newBuilder().setTask(task).setCount(run.count).setReason(run.reason).setError(run.text)
                        .setOffset(run.offset).setForMs(TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - run.firstNanos)).build());
            }
        }
        return found;
    }
}
