package io.aquifer.kafka.metadata;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.util.List;
import java.util.NavigableMap;
import java.util.TreeMap;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.apache.kafka.common.TopicPartition;

/**
 * What a replica's files say about the start of its log.
 *
 * @param logStart may lag behind the broker's log start offset.
 * @param localStart base offset of the first local segment.
 * @param epochsByStart leader epochs by their start offsets.
 */
record LocalReplica(long logStart, long localStart, NavigableMap<Long, Integer> epochsByStart) {
    private static final Pattern SEGMENT = Pattern.compile("\\d{20}\\.log");

    static LocalReplica read(Path logDir, TopicPartition partition) throws IOException {
        Path dir = logDir.resolve(partition.toString());
        try (Stream<Path> files = Files.list(dir)) {
            long localStart = files.map(each -> each.getFileName().toString()).filter(SEGMENT.asMatchPredicate())
                    .mapToLong(name -> Long.parseLong(name, 0, 20, 10)).min()
                    .orElseThrow(() -> new IOException(dir + " has no segment"));
            NavigableMap<Long, Integer> epochs = new TreeMap<>();
            for (String[] entry : entries(dir.resolve("leader-epoch-checkpoint"), "")) {
                epochs.put(Long.parseLong(entry[1]), Integer.parseInt(entry[0]));
            }
            // Kafka truncates the epochs as soon as the log start moves, and checkpoints the offset only once a minute.
            long logStart = epochs.isEmpty() ? 0 : epochs.firstKey();
            String key = partition.topic() + " " + partition.partition() + " ";
            for (String[] entry : entries(logDir.resolve("log-start-offset-checkpoint"), key)) {
                logStart = Math.max(logStart, Long.parseLong(entry[2]));
            }
            return new LocalReplica(logStart, localStart, epochs);
        } catch (UncheckedIOException | NumberFormatException | IndexOutOfBoundsException error) {
            throw new IOException(dir + ": " + error, error);
        }
    }

    /** The offset at which the next leader epoch starts. */
    long endOfEpoch(int epoch) {
        return epochsByStart.entrySet().stream().filter(each -> each.getValue() > epoch)
                .mapToLong(each -> each.getKey()).findFirst().orElse(Long.MAX_VALUE);
    }

    /** The fields of a checkpoint's entries, which follow its version and count. */
    private static List<String[]> entries(Path file, String prefix) throws IOException {
        try (Stream<String> lines = Files.lines(file)) {
            return lines.skip(2).filter(line -> line.startsWith(prefix)).map(line -> line.split(" ")).toList();
        } catch (NoSuchFileException error) {
            return List.of();
        }
    }
}
