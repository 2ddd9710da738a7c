package io.aquifer.kafka.broker;

import java.io.IOException;
import java.io.InputStream;
import java.util.Properties;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.apache.kafka.common.TopicPartition;
import org.slf4j.LoggerFactory;

/**
 * A release of Apache Kafka.
 *
 * @param name as the broker logs it, such as {@code 4.0.2}; {@code unknown} if its jar does not say.
 */
public record KafkaRelease(String name) {
    private static final Pattern NUMBERS = Pattern.compile("(\\d{1,4})\\.(\\d{1,4})\\b");

    /** The release of this JVM's broker. */
    public static KafkaRelease running() {
        Properties found = new Properties();
        try (InputStream file = TopicPartition.class.getResourceAsStream("/kafka/kafka-version.properties")) {
            if (file != null) {
                found.load(file);
            }
        } catch (IOException error) {
            LoggerFactory.getLogger(KafkaRelease.class).warn("The release of Kafka cannot be read: {}", error.toString());
        }
        return new KafkaRelease(found.getProperty("version", "unknown").trim());
    }

    /** Whether the broker counts a remote fetch from its first batch, and not from the index entry before it. Kafka 3.9 does not. */
    public static boolean knowsFetchPosition() {
        return Stream.of("/kafka/log/remote", "/org/apache/kafka/server/log/remote/storage")
                .anyMatch(folder -> TopicPartition.class.getResource(folder + "/RemoteLogManager$EnrichedRecordBatch.class") != null);
    }

    /** Whether it is known to be this release of Apache Kafka or a later one. Confluent's, which are numbered from 7, are not. */
    public boolean isAtLeast(int major, int minor) {
        Matcher numbers = NUMBERS.matcher(name);
        if (!numbers.lookingAt() || name.endsWith("-ccs") || name.endsWith("-ce")) {
            return false;
        }
        int ownMajor = Integer.parseInt(numbers.group(1));
        return ownMajor != major ? ownMajor > major : Integer.parseInt(numbers.group(2)) >= minor;
    }
}
