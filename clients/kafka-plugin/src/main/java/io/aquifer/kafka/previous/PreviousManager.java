package io.aquifer.kafka.previous;

import io.aquifer.kafka.config.Property;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.config.SettingsException;
import java.io.IOException;
import java.io.InputStream;
import java.util.HashMap;
import java.util.Map;
import java.util.Optional;
import org.apache.kafka.server.log.remote.storage.LogSegmentData;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata.CustomMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteResourceNotFoundException;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;
import org.apache.kafka.server.log.remote.storage.RemoteStorageManager;
import org.apache.kafka.server.log.remote.storage.RemoteStorageManager.IndexType;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The RemoteStorageManager that a cluster used before Aquifer. It fetches and deletes its segments, and copies only on request. */
public final class PreviousManager implements AutoCloseable {
    private static final Logger LOG = LoggerFactory.getLogger(PreviousManager.class);

    private final PluginClassLoader loader;
    private final RemoteStorageManager manager;

    private PreviousManager(String className, String classPath, Map<String, ?> configs) throws IOException, ReflectiveOperationException {
        loader = new PluginClassLoader(classPath);
        try (Scope scope = enter()) {
            manager = loader.loadClass(className).asSubclass(RemoteStorageManager.class).getDeclaredConstructor().newInstance();
            manager.configure(configs);
        } catch (ReflectiveOperationException | RuntimeException | LinkageError error) {
            loader.close();
            throw error;
        }
    }

    /**
     * Loads and configures the manager, if the settings name one.
     *
     * @param given what Kafka passed to this plugin. The manager gets all of it that is not Aquifer's, such as {@code broker.id}.
     * @throws SettingsException it cannot be loaded, or rejects its settings.
     */
    public static Optional<PreviousManager> open(Settings settings, Map<String, ?> given) {
        return settings.text(Property.PREVIOUS_CLASS_NAME).map(className -> {
            Map<String, Object> configs = new HashMap<>(given);
            configs.keySet().removeIf(key -> key.startsWith(Property.PREFIX));
            configs.putAll(settings.previousConfigs());
            try {
                return new PreviousManager(className, settings.text(Property.PREVIOUS_CLASS_PATH).orElse(""), configs);
            } catch (IOException | ReflectiveOperationException | RuntimeException | LinkageError error) {
                String cause = error.getCause() == null ? "" : " (" + error.getCause() + ")";
                throw new SettingsException(Property.PREVIOUS_CLASS_NAME.key() + "=" + className + " cannot be started: " + error + cause
                        + "; check the name, " + Property.PREVIOUS_CLASS_PATH.key() + " and its settings");
            }
        });
    }

    /** Copies a segment. */
    public Optional<CustomMetadata> copy(RemoteLogSegmentMetadata metadata, LogSegmentData data) throws RemoteStorageException {
        try (Scope scope = enter()) {
            return manager.copyLogSegmentData(metadata, data);
        }
    }

    /** Opens a segment; a null end means the end of the segment. */
    public InputStream fetch(RemoteLogSegmentMetadata metadata, int start, Long endInclusive) throws RemoteStorageException {
        try (Scope scope = enter()) {
            return endInclusive == null
                    ? manager.fetchLogSegment(metadata, start)
                    : manager.fetchLogSegment(metadata, start, endInclusive.intValue());
        }
    }

    /** Opens an index. */
    public InputStream fetchIndex(RemoteLogSegmentMetadata metadata, IndexType type) throws RemoteStorageException {
        try (Scope scope = enter()) {
            return manager.fetchIndex(metadata, type);
        }
    }

    /**
     * Reads the transaction index; empty if the manager has the segment without one. Its interface has one error for a missing segment
     * and a missing index, so that error counts only if it repeats between two reads of an index that every segment has.
     */
    public Optional<byte[]> transactionIndex(RemoteLogSegmentMetadata metadata) throws RemoteStorageException, IOException {
        for (int attempt = 0; attempt < 2; attempt++) {
            try (InputStream index = fetchIndex(metadata, IndexType.TRANSACTION)) {
                return Optional.of(index.readAllBytes());
            } catch (RemoteResourceNotFoundException error) {
                fetchIndex(metadata, IndexType.LEADER_EPOCH).close();
            }
        }
        return Optional.empty();
    }

    /** Deletes a segment; succeeds if the manager does not have it. */
    public void delete(RemoteLogSegmentMetadata metadata) throws RemoteStorageException {
        try (Scope scope = enter()) {
            manager.deleteLogSegmentData(metadata);
        } catch (RemoteResourceNotFoundException error) {
            LOG.debug("The previous manager does not have {}", metadata.remoteLogSegmentId());
        }
    }

    @Override
    public void close() {
        try (loader; Scope scope = enter()) {
            manager.close();
        } catch (IOException | RuntimeException error) {
            LOG.warn("Closing the previous RemoteStorageManager failed", error);
        }
    }

    /** Sets the context class loader, through which plugins load their back ends. */
    private Scope enter() {
        Thread thread = Thread.currentThread();
        ClassLoader before = thread.getContextClassLoader();
        thread.setContextClassLoader(loader);
        return () -> thread.setContextClassLoader(before);
    }

    private interface Scope extends AutoCloseable {
        @Override
        void close();
    }
}
