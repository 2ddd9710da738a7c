package io.aquifer.kafka.storage;

import aquifer.common.v1.Segment;
import com.google.protobuf.InvalidProtocolBufferException;
import io.aquifer.kafka.background.Spool;
import io.aquifer.kafka.background.Worker;
import io.aquifer.kafka.broker.LogDirs;
import io.aquifer.kafka.convert.Segments;
import java.time.Duration;
import java.util.Base64;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;

/**
 * Deletes the segments of a deleted partition in the background, if another metadata manager has listed them to Kafka. That manager has
 * recorded the start of their deletion, so it is safe at any later time.
 */
public final class SegmentDeletions implements AutoCloseable {
    private static final String FILE = "aquifer-segment-deletions";
    private static final Duration IDLE = Duration.ofMinutes(1);

    private final StorageLink storage;
    private final Spool spool;
    private final Worker worker = new Worker("aquifer-segment-deletions", this::pass);

    /** Resumes those of the broker's last run. */
    public SegmentDeletions(LogDirs logDirs, StorageLink storage) {
        this.storage = storage;
        spool = new Spool(FILE, logDirs.all());
        worker.start();
    }

    /** Records a segment to delete, without a remote call. */
    public void defer(RemoteLogSegmentMetadata segment) {
        spool.add(Base64.getEncoder().encodeToString(Segments.toProto(segment).toByteArray()));
        worker.wake();
    }

    /** Segments that are not deleted yet. */
    public long count() {
        return spool.entries().size();
    }

    @Override
    public void close() {
        worker.close();
        spool.sync();
    }

    private Duration pass() throws RemoteStorageException, InvalidProtocolBufferException {
        spool.sync();
        RemoteStorageException failure = null;
        for (String entry : spool.entries()) {
            try {
                storage.delete(Segments.fromProto(Segment.RemoteLogSegmentMetadata.parseFrom(Base64.getDecoder().decode(entry))));
                spool.remove(entry);
            } catch (RemoteStorageException error) {
                failure = error;
                if (Thread.currentThread().isInterrupted()) {
                    throw error;
                }
            }
        }
        spool.sync();
        if (failure != null) {
            throw failure;
        }
        return IDLE;
    }
}
