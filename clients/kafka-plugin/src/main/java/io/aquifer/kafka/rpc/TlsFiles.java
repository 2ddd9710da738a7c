package io.aquifer.kafka.rpc;

import io.aquifer.kafka.config.Property;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.config.SettingsException;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.ReentrantLock;
import java.util.stream.Stream;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The {@code aquifer.tls} files, reloaded on change. The last valid set stays in use. Thread-safe.
 */
final class TlsFiles {
    private static final String STATE = "fileKey,size,lastModifiedTime";
    // A permission change may be the fix.
    private static final String STATE_ON_UNIX = "unix:fileKey,size,lastModifiedTime,ctime";

    private final Settings settings;
    private final List<Property> named;
    private final long intervalNanos;
    private final ReentrantLock looking = new ReentrantLock();
    private final AtomicLong reads = new AtomicLong();
    private final AtomicLong refusals = new AtomicLong();
    private volatile TlsMaterial material;
    private volatile long nextLookNanos;
    private List<Map<String, Object>> seen;
    private boolean refused;

    /**
     * Reads the files.
     *
     * @throws SettingsException one cannot be read, or they do not match.
     */
    TlsFiles(Settings settings) {
        this.settings = settings;
        this.named = Stream.of(Property.TLS_CA_FILE, Property.TLS_CERTIFICATE_FILE, Property.TLS_KEY_FILE)
                .filter(each -> settings.file(each).isPresent()).toList();
        this.intervalNanos = settings.duration(Property.TLS_RELOAD_MS).toNanos();
        // What changes from here on is read again: the state is older than the content.
        seen = state();
        material = TlsMaterial.read(settings);
        nextLookNanos = System.nanoTime() + intervalNanos;
    }

    /** Checks the files at most once per interval; never throws. */
    void lookWhenDue() {
        if (nextLookNanos - System.nanoTime() <= 0 && looking.tryLock()) {
            try {
                nextLookNanos = System.nanoTime() + intervalNanos;
                look();
            } finally {
                looking.unlock();
            }
        }
    }

    /** The current TLS material. */
    TlsMaterial material() {
        return material;
    }

    /** Number of successful reloads. */
    long reads() {
        return reads.get();
    }

    /** Number of checks that found invalid files. */
    long refusals() {
        return refusals.get();
    }

    private void look() {
        try {
            List<Map<String, Object>> found = state();
            if (found.equals(seen) && !refused) {
                return;
            }
            TlsMaterial read = TlsMaterial.read(settings);
            if (!state().equals(found)) {
                // Being written; retry at the next check.
                return;
            }
            seen = found;
            take(read);
        } catch (RuntimeException error) {
            // Usually a SettingsException. A failed reload must never fail a call that has valid certificates.
            refuse(error);
        }
    }

    private void take(TlsMaterial read) {
        boolean changed = !read.holdsTheSameAs(material);
        if (changed) {
            material = read;
        }
        if (changed || refused) {
            refused = false;
            reads.incrementAndGet();
            log().info("The TLS files {} were reloaded; new connections use them", names());
        }
    }

    private void refuse(RuntimeException error) {
        refusals.incrementAndGet();
        if (!refused) {
            log().warn("The TLS files {} are invalid; the previous ones stay in use: {}", names(), error.getMessage());
        }
        refused = true;
    }

    // Not a constant: the check command reads the files outside a broker, which is what supplies slf4j.
    private static Logger log() {
        return LoggerFactory.getLogger(TlsFiles.class);
    }

    private List<Path> names() {
        return named.stream().map(settings::file).flatMap(Optional::stream).toList();
    }

    private List<Map<String, Object>> state() {
        List<Map<String, Object>> found = new ArrayList<>();
        for (Property property : named) {
            Path path = settings.file(property).orElseThrow();
            try {
                boolean unix = path.getFileSystem().supportedFileAttributeViews().contains("unix");
                found.add(Files.readAttributes(path, unix ? STATE_ON_UNIX : STATE));
            } catch (IOException error) {
                throw PemFile.unreadable(property, path, error);
            }
        }
        return found;
    }
}
