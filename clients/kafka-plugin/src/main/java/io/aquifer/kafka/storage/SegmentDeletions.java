package io.aquifer.kafka.storage;

import aquifer.common.v1.Segment;
import io.aquifer.kafka.background.FanOut;
import io.aquifer.kafka.background.Spool;
import io.aquifer.kafka.background.Worker;
import io.aquifer.kafka.broker.LogDirs;
import io.aquifer.kafka.convert.Segments;
import java.time.Duration;
import java.util.Base64;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;

/**
 * Deletes the segments of a deleted partition in the background, if another metadata manager has listed them to Kafka. That manager has
 * recorded the start of their deletion, so it is safe at any later time.
 */
public final class SegmentDeletions implements AutoCloseable {
    private static final String FILE = "aquifer-segment-deletions";
    private static final Duration IDLE = Duration.ofMinutes(1);
    /** More than a storage service works on, so that it can fill the store's bulk requests. */
    private static final int SEGMENTS_AT_ONCE = 96;

    private final StorageLink storage;
    private final Spool spool;
    private final FanOut objects = threads();
    private final Worker worker = new Worker("aquifer-segment-deletions", this::pass);

    /** Resumes those of the broker's last run. */
    public SegmentDeletions(LogDirs logDirs, StorageLink storage) {
        this.storage = storage;
        spool = new Spool(FILE, logDirs.all());
        worker.start();
    }

    /** Makes the threads that delete the objects of many segments at once. */
    public static FanOut threads() {
        return new FanOut("aquifer-segment-deletion", SEGMENTS_AT_ONCE);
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
        objects.close();
        spool.sync();
    }

    private Duration pass() throws Exception {
        spool.sync();
        try {
            objects.run(spool.entries(), entry -> {
                storage.delete(Segments.fromProto(Segment.RemoteLogSegmentMetadata.parseFrom(Base64.getDecoder().decode(entry))));
                spool.remove(entry);
            });
        } finally {
            spool.sync();
        }
        return IDLE;
    }
}
