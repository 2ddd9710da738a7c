package io.aquifer.kafka.previous;

import com.google.common.cache.Cache;
import com.google.common.cache.CacheBuilder;
import io.aquifer.kafka.rpc.RpcException;
import io.aquifer.kafka.storage.StorageClient;
import io.aquifer.kafka.telemetry.Operation;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;

/**
 * Decides which manager wrote a segment. Kafka's metadata does not record that, so a segment is Aquifer's if it has Aquifer's manifest.
 * An unavailable service is an error, never a reason to choose the previous manager.
 */
public final class SegmentOwners {
    private static final int CACHED_SEGMENTS = 10_000;

    private final StorageClient client;
    // Entries expire, because a lost manifest may be restored.
    private final Cache<Uuid, Boolean> known =
            CacheBuilder.newBuilder().maximumSize(CACHED_SEGMENTS).expireAfterWrite(1, TimeUnit.MINUTES).build();

    /** Asks the storage service through this client. */
    public SegmentOwners(StorageClient client) {
        this.client = client;
    }

    /** Whether Aquifer wrote the segment. */
    public boolean isOurs(Operation operation, RemoteLogSegmentMetadata metadata, boolean isForRead) throws RpcException {
        Uuid id = metadata.remoteLogSegmentId().id();
        Boolean isOurs = known.getIfPresent(id);
        if (isOurs == null) {
            isOurs = client.hasManifest(operation, metadata, isForRead);
            known.put(id, isOurs);
        }
        return isOurs;
    }
}
