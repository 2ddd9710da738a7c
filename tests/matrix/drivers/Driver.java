import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Executors;
import java.util.function.BiConsumer;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Runs Kafka's Java producers and consumers. matrix/fleet.py describes its input and output. */
public class Driver {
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
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            String[] words = line.split("\t", -1);
            if (words[0].equals("send")) {
                producers.get(words[1]).accept(Integer.valueOf(words[2]), words[3]);
                continue;
            }
            var client = new Client(arguments[0], words[1], words[2], words[3], words[4]);
            if (words[0].equals("producer")) {
                producers.put(client.name(), client.producer());
            } else {
                new Thread(client::consume).start();
            }
        }
        Runtime.getRuntime().halt(0);
    }
}
