package io.aquifer.kafka.storage;

import java.io.InputStream;
import java.util.Objects;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;

/**
 * A part of a segment for a request thread, read in ranges that each return promptly. Failures are unchecked: Kafka 3.9 takes an
 * {@code IOException} in a lookup by timestamp for a failed disk, and takes the log directory offline.
 */
public final class PrefetchedStream extends InputStream {
    private static final int RANGE_BYTES = 1 << 20;

    /** Reads the bytes between two positions, both inclusive. */
    @FunctionalInterface
    public interface Ranges {
        /** Fewer bytes only at the end of the segment. */
        byte[] read(int start, int endInclusive) throws RemoteStorageException;
    }

    private final Ranges ranges;
    private final long end;
    private long next;
    private byte[] range = {};
    private int taken;

    /** The bytes from {@code start} to before {@code end}. */
    public PrefetchedStream(Ranges ranges, long start, long end) {
        this.ranges = ranges;
        this.next = start;
        this.end = end;
    }

    @Override
    public int read() {
        return hasBytes() ? range[taken++] & 0xff : -1;
    }

    @Override
    public int read(byte[] target, int offset, int length) {
        Objects.checkFromIndexSize(offset, length, target.length);
        if (length > 0 && !hasBytes()) {
            return -1;
        }
        int count = Math.min(length, range.length - taken);
        System.arraycopy(range, taken, target, offset, count);
        taken += count;
        return count;
    }

    private boolean hasBytes() {
        if (taken == range.length && next < end) {
            long after = Math.min(next + RANGE_BYTES, end);
            try {
                range = ranges.read((int) next, (int) (after - 1));
            } catch (RemoteStorageException error) {
                throw new KafkaException(error.getMessage(), error);
            }
            taken = 0;
            next = after;
        }
        return taken < range.length;
    }
}
