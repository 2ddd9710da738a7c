package io.aquifer.kafka.background;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import io.aquifer.kafka.telemetry.LogThrottle;
import java.io.FileOutputStream;
import java.io.IOException;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.util.ArrayList;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.stream.Collectors;
import java.util.zip.CRC32;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Deferred work that survives a restart: a set of entries, kept in a file of the first log directory that can be written. Each line has an
 * entry and its CRC-32. An entry that was removed may come back after a crash, or with a restored disk. Thread-safe.
 */
public final class Spool {
    private static final Logger LOG = LoggerFactory.getLogger(Spool.class);

    private final List<Path> files;
    private final Set<String> entries = new LinkedHashSet<>();
    private final LogThrottle warnings = new LogThrottle();
    private boolean isOutdated;
    private boolean isSynced = true;

    /** Reads the file of this name in every directory, since their order may have changed. */
    public Spool(String name, List<Path> dirs) {
        files = new ArrayList<>(dirs.stream().map(dir -> dir.resolve(name)).toList());
        // One that cannot be read now is not overwritten.
        files.removeIf(file -> !read(file));
    }

    /** Adds a line of ASCII. It survives the process when this returns, and the machine after {@link #sync}. */
    public synchronized void add(String entry) {
        if (!entries.add(entry)) {
            return;
        }
        isSynced = false;
        for (Path file : files) {
            try (FileOutputStream output = new FileOutputStream(file.toFile(), true)) {
                output.write(line(entry).getBytes(ISO_8859_1));
                return;
            } catch (IOException error) {
                isOutdated = true;
                warn(error);
            }
        }
    }

    /** Removes an entry; from the file at the next {@link #sync}. */
    public synchronized void remove(String entry) {
        isOutdated |= entries.remove(entry);
    }

    /** In the order in which they were added. */
    public synchronized List<String> entries() {
        return List.copyOf(entries);
    }

    /** Brings the files up to date and to the disk. A failure is logged, and the work goes on from memory. */
    public void sync() {
        synchronized (this) {
            if (isOutdated) {
                rewrite();
            }
            if (isSynced) {
                return;
            }
            isSynced = true;
        }
        for (Path file : files) {
            try {
                force(file);
                force(file.getParent());
            } catch (NoSuchFileException error) {
                // Nothing is deferred there.
            } catch (IOException error) {
                warn(error);
            }
        }
    }

    private void rewrite() {
        boolean isKept = entries.isEmpty();
        isOutdated = false;
        for (Path file : files) {
            try {
                if (isKept) {
                    Files.deleteIfExists(file);
                } else {
                    Path next = file.resolveSibling(file.getFileName() + ".tmp");
                    Files.writeString(next, entries.stream().map(Spool::line).collect(Collectors.joining()), ISO_8859_1);
                    force(next);
                    Files.move(next, file, StandardCopyOption.ATOMIC_MOVE);
                    isKept = true;
                    isSynced = false;
                }
            } catch (IOException error) {
                isOutdated = true;
                warn(error);
            }
        }
    }

    private boolean read(Path file) {
        try {
            for (String line : Files.readAllLines(file, ISO_8859_1)) {
                String entry = line.substring(0, Math.max(0, line.lastIndexOf(' ')));
                if (line(entry).equals("\n" + line)) {
                    entries.add(entry);
                } else if (!line.isEmpty()) {
                    LOG.warn("{} has a damaged line, which is ignored; `aquifer status --bootstrap HOST:PORT` finds segments that stay", file);
                }
            }
            isOutdated = true;
            return true;
        } catch (NoSuchFileException error) {
            return true;
        } catch (IOException error) {
            warn(error);
            return false;
        }
    }

    private void warn(IOException error) {
        if (warnings.tryAcquire()) {
            LOG.warn("Deferred deletions may not survive a restart; check the log directory: {}", error.toString());
        }
    }

    /** The line break comes first, so that a torn line does not damage the next. */
    private static String line(String entry) {
        CRC32 checksum = new CRC32();
        checksum.update(entry.getBytes(ISO_8859_1));
        return "\n" + entry + " " + Long.toHexString(checksum.getValue());
    }

    private static void force(Path path) throws IOException {
        try (FileChannel channel = FileChannel.open(path)) {
            channel.force(true);
        }
    }
}
