package io.aquifer.kafka.broker;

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
 * What a replica's files say about its log.
 *
 * @param logStart may lag behind the broker's log start offset.
 * @param segments the {@code .log} files by base offset; never empty.
 * @param epochsByStart leader epochs by their start offsets.
 */
public record LocalReplica(long logStart, NavigableMap<Long, Path> segments, NavigableMap<Long, Integer> epochsByStart) {
    private static final Pattern SEGMENT = Pattern.compile("\\d{20}\\.log");

    /** Reads only the replica's folder, and not the log directory's checkpoint, which has a line for every replica. */
    public static LocalReplica read(Path folder) throws IOException {
        try (Stream<Path> files = Files.list(folder)) {
            NavigableMap<Long, Path> segments = new TreeMap<>();
            files.filter(each -> SEGMENT.matcher(each.getFileName().toString()).matches())
                    .forEach(each -> segments.put(Long.parseLong(each.getFileName().toString(), 0, 20, 10), each));
            if (segments.isEmpty()) {
                throw new IOException(folder + " has no segment");
            }
            NavigableMap<Long, Integer> epochs = new TreeMap<>();
            for (String[] entry : entries(folder.resolve("leader-epoch-checkpoint"), "")) {
                epochs.put(Long.parseLong(entry[1]), Integer.parseInt(entry[0]));
            }
            // Kafka truncates the epochs as soon as the log start moves, and checkpoints the offset only once a minute.
            return new LocalReplica(epochs.isEmpty() ? 0 : epochs.firstKey(), segments, epochs);
        } catch (UncheckedIOException | NumberFormatException | IndexOutOfBoundsException error) {
            throw new IOException(folder + ": " + error, error);
        }
    }

    static LocalReplica read(Path folder, TopicPartition partition) throws IOException {
        LocalReplica found = read(folder);
        long logStart = found.logStart;
        try {
            String key = partition.topic() + " " + partition.partition() + " ";
            for (String[] entry : entries(folder.resolveSibling("log-start-offset-checkpoint"), key)) {
                logStart = Math.max(logStart, Long.parseLong(entry[2]));
            }
        } catch (UncheckedIOException | NumberFormatException | IndexOutOfBoundsException error) {
            throw new IOException(folder + ": " + error, error);
        }
        return new LocalReplica(logStart, found.segments, found.epochsByStart);
    }

    /** Base offset of the first local segment. */
    public long localStart() {
        return segments.firstKey();
    }

    /** The offset at which the next leader epoch starts. */
    public long endOfEpoch(int epoch) {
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
