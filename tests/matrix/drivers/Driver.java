import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.BiConsumer;
import java.util.function.Consumer;
import java.util.stream.Collectors;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.consumer.ConsumerGroupMetadata;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Runs Kafka's Java clients. matrix/driver.py describes its input and output. */
public class Driver {
    static final int TIME_OUT_S = 20;

    /** Carries out a command of a processor or an administration client, and returns the offsets that it listed. */
    interface Caller {
        String call(String[] words) throws Exception;
    }

    record Client(String bootstrap, String name, String topic, String id, String rack) {
        void report(String value, Exception error, String success) {
            String text = error == null ? "" : error.toString().replaceAll("\\s+", " ");
            System.out.println(String.join("\t", error == null ? success : "error", name, value, text));
        }

        Map<String, Object> config() {
            var config = new HashMap<String, Object>(Map.of("bootstrap.servers", bootstrap, "client.id", id));
            config.compute("metadata.recovery.strategy", (key, absent) -> System.getenv("RECOVERY_STRATEGY"));
            System.getenv().getOrDefault("CLIENT_PROPERTIES", "").lines()
                .map(line -> line.split("=", 2))
                .forEach(pair -> config.put(pair[0], pair[1]));
            return config;
        }

        BiConsumer<Integer, String> producer() {
            var producer = new KafkaProducer<>(config(), new StringSerializer(), new StringSerializer());
            // send() blocks while it has no metadata.
            var thread = Executors.newSingleThreadExecutor();
            return (partition, value) -> thread.execute(() -> {
                try {
                    var record = new ProducerRecord<String, String>(topic, partition, null, value);
                    producer.send(record, (metadata, error) -> report(value, error, "acked"));
                } catch (KafkaException error) {
                    report(value, error, "acked");
                }
            });
        }

        void calling(String call, Object timeOut) {
            System.out.println(String.join("\t", "calling", name, call, timeOut.toString()));
        }

        void answer(Caller caller, String[] words) {
            try {
                report(caller.call(words), null, "done");
            } catch (Exception error) {
                report("", error, "done");
            }
        }

        ConsumerGroupMetadata group() {
            var config = config();
            config.putAll(Map.of("group.id", name, "enable.auto.commit", false));
            try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
                return consumer.groupMetadata();
            }
        }

        Caller processor() {
            var config = config();
            config.putAll(Map.of("transactional.id", name, "max.block.ms", TIME_OUT_S * 1000));
            var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
            var group = group();
            var isInitialized = new AtomicBoolean();
            return words -> {
                if (!isInitialized.getAndSet(true)) {
                    calling("initTransactions", TIME_OUT_S);
                    producer.initTransactions();
                }
                producer.beginTransaction();
                calling("send", "");
                for (String each : words[2].split(",")) {
                    String[] pair = each.split(":");
                    producer.send(new ProducerRecord<>(topic, Integer.valueOf(pair[0]), null, pair[1]));
                }
                producer.flush();
                var offsets = new HashMap<TopicPartition, OffsetAndMetadata>();
                for (String each : words[3].split(",")) {
                    String[] pair = each.split(":");
                    var partition = new TopicPartition(topic, Integer.parseInt(pair[0]));
                    offsets.put(partition, new OffsetAndMetadata(Long.parseLong(pair[1])));
                }
                calling("sendOffsetsToTransaction", TIME_OUT_S);
                producer.sendOffsetsToTransaction(offsets, group);
                calling(words[0] + "Transaction", TIME_OUT_S);
                if (words[0].equals("commit")) {
                    producer.commitTransaction();
                } else {
                    producer.abortTransaction();
                }
                return "";
            };
        }

        Caller admin() {
            var config = config();
            config.putAll(Map.of("default.api.timeout.ms", TIME_OUT_S * 1000, "request.timeout.ms", TIME_OUT_S * 1000));
            var admin = Admin.create(config);
            return words -> {
                calling("describeCluster", TIME_OUT_S);
                admin.describeCluster().nodes().get();
                calling("listConsumerGroupOffsets", TIME_OUT_S);
                return admin.listConsumerGroupOffsets(words[2]).partitionsToOffsetAndMetadata().get().entrySet().stream()
                    .filter(each -> each.getValue() != null)
                    .map(each -> each.getKey().partition() + ":" + each.getValue().offset())
                    .collect(Collectors.joining(","));
            };
        }

        void consume() {
            var config = config();
            config.putAll(Map.of("client.rack", rack, "group.id", name, "auto.offset.reset", "earliest"));
            var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
            consumer.subscribe(List.of(topic));
            while (true) {
                try {
                    consumer.poll(Duration.ofSeconds(1)).forEach(record -> report(record.value(), null, "read"));
                } catch (KafkaException error) {
                    report("", error, "read");
                }
            }
        }
    }

    public static void main(String[] arguments) throws IOException {
        var producers = new HashMap<String, BiConsumer<Integer, String>>();
        var callers = new HashMap<String, Consumer<String[]>>();
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            String[] words = line.split("\t", -1);
            if (words[0].equals("send")) {
                producers.get(words[1]).accept(Integer.valueOf(words[2]), words[3]);
                continue;
            }
            if (List.of("commit", "abort", "list").contains(words[0])) {
                new Thread(() -> callers.get(words[1]).accept(words)).start();
                continue;
            }
            var client = new Client(arguments[0], words[1], words[2], words[3], words[4]);
            if (words[0].equals("producer")) {
                producers.put(client.name(), client.producer());
            } else if (List.of("processor", "admin").contains(words[0])) {
                var caller = words[0].equals("admin") ? client.admin() : client.processor();
                callers.put(client.name(), command -> client.answer(caller, command));
            } else {
                new Thread(client::consume).start();
            }
        }
        Runtime.getRuntime().halt(0);
    }
}
