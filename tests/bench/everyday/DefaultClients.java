import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
import java.util.Properties;
import java.util.SplittableRandom;
import java.util.StringJoiner;
import java.util.concurrent.Callable;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLongArray;
import java.util.concurrent.atomic.LongAdder;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.LongSerializer;

/**
 * Producers of keyed records and one consumer, with nothing configured but the address and the client id.
 *
 * <p>Each line of input is answered with a line of JSON about the time since the previous one. The end of input ends the
 * program. System properties: bootstrap, client, topic, partitions, producers, and rate in records per second (0 is unpaced).
 */
public final class DefaultClients {
    private static final int VALUE_BYTES = 1000;
    private static final String TOPIC = System.getProperty("topic");

    private static volatile Interval interval = new Interval();

    /** Counts delays in steps of 0.1 ms, up to the producer's delivery timeout. */
    private static final class Delays {
        private static final long STEP_NANOS = 100_000;
        private final AtomicLongArray counts = new AtomicLongArray(1_200_000);
        private final LongAdder total = new LongAdder();

        void addSince(long startNanos) {
            counts.incrementAndGet((int) Math.min(counts.length() - 1, (System.nanoTime() - startNanos) / STEP_NANOS));
            total.increment();
        }

        void report(StringJoiner json, String rateName, String delayName, double seconds) {
            long records = total.sum();
            json.add(field(rateName, records * VALUE_BYTES / 1e6 / seconds));
            int step = 0;
            long seen = 0;
            for (int percent : records == 0 ? new int[0] : new int[] {50, 99}) {
                while (100 * seen < percent * records) {
                    seen += counts.get(step++);
                }
                json.add(field(delayName + "_p" + percent, step * STEP_NANOS / 1e6));
            }
        }
    }

    private static final class Interval {
        private final Delays acknowledged = new Delays();
        private final Delays consumed = new Delays();
        private final LongAdder errors = new LongAdder();
        private final long startNanos = System.nanoTime();

        String report(long endNanos) {
            double seconds = (endNanos - startNanos) / 1e9;
            StringJoiner json = new StringJoiner(", ", "{", "}").add(field("errors", errors.sum()));
            acknowledged.report(json, "mb_s", "ack_ms", seconds);
            consumed.report(json, "consumed_mb_s", "end_to_end_ms", seconds);
            return json.toString();
        }
    }

    public static void main(String[] arguments) throws Exception {
        int producers = Integer.getInteger("producers");
        int rate = Integer.getInteger("rate");
        long pauseNanos = rate == 0 ? 0 : TimeUnit.SECONDS.toNanos(producers) / rate;
        runOrExit(DefaultClients::consume);
        for (int number = 0; number < producers; number++) {
            SplittableRandom random = new SplittableRandom(number);
            runOrExit(() -> produce(random, pauseNanos));
        }
        System.out.println("{}");
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        while (input.readLine() != null) {
            Interval ended = interval;
            interval = new Interval();
            System.out.println(ended.report(interval.startNanos));
        }
    }

    /** A value begins with the time at which it was sent. */
    private static Void produce(SplittableRandom random, long pauseNanos) throws InterruptedException {
        ByteBuffer value = ByteBuffer.allocate(VALUE_BYTES);
        random.nextBytes(value.array());
        var producer = new KafkaProducer<>(settings(), new LongSerializer(), new ByteArraySerializer());
        producer.partitionsFor(TOPIC);
        for (long dueNanos = System.nanoTime(); ; dueNanos += pauseNanos) {
            TimeUnit.NANOSECONDS.sleep(dueNanos - System.nanoTime());
            long sentNanos = System.nanoTime();
            var record = new ProducerRecord<>(TOPIC, (Long) random.nextLong(), value.putLong(0, sentNanos).array());
            producer.send(record, (metadata, failure) -> {
                if (failure == null) {
                    interval.acknowledged.addSince(sentNanos);
                } else {
                    interval.errors.increment();
                }
            });
        }
    }

    private static Void consume() {
        var consumer = new KafkaConsumer<>(settings(), new ByteArrayDeserializer(), new ByteArrayDeserializer());
        var partitions = new TopicPartition[Integer.getInteger("partitions")];
        Arrays.setAll(partitions, number -> new TopicPartition(TOPIC, number));
        consumer.assign(List.of(partitions));
        while (true) {
            consumer.poll(Duration.ofSeconds(1))
                    .forEach(record -> interval.consumed.addSince(ByteBuffer.wrap(record.value()).getLong()));
        }
    }

    private static Properties settings() {
        Properties settings = new Properties();
        settings.put("bootstrap.servers", System.getProperty("bootstrap"));
        settings.put("client.id", System.getProperty("client"));
        return settings;
    }

    /** Without one of its clients the load would be another one. */
    private static void runOrExit(Callable<Void> client) {
        Thread thread = new Thread(() -> {
            try {
                client.call();
            } catch (Throwable failure) {
                failure.printStackTrace();
                System.exit(1);
            }
        });
        thread.setDaemon(true);
        thread.start();
    }

    private static String field(String name, double value) {
        return String.format(Locale.ROOT, "\"%s\": %.3f", name, value);
    }
}
