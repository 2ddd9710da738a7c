package io.aquifer.kafka.storage;

import io.aquifer.kafka.rpc.RpcException;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.Iterator;
import java.util.List;

/**
 * Consecutive bytes of a segment, received with one request after another. It retains the last bytes read, so that the
 * next reader can start slightly earlier. Not thread-safe.
 */
final class Transfer implements AutoCloseable {
    /** The end of a request that asks for everything that is left. */
    static final long ALL = Long.MAX_VALUE;

    /** The default {@code max.partition.fetch.bytes}. */
    private static final int FETCH_BYTES = 1024 * 1024;
    /** Covers the distance from an entry of the offset index to the wanted batch, if batches are small. */
    private static final int SLACK_BYTES = 64 * 1024;
    /** More than a seek and the fetches that a consumer sends before it can seek again. */
    private static final int SEQUENTIAL_BYTES = 4 * FETCH_BYTES;

    /** A read ends in the middle of a batch, and the next one begins at the batch or at the entry of the offset index before it. */
    static final int KEPT_BYTES = FETCH_BYTES + SLACK_BYTES;

    /**
     * A request whose response has begun.
     *
     * @param first its first piece; null when there is nothing.
     * @param end position after the last byte asked for, or {@link #ALL}.
     * @param endsNanos when the call's deadline expires, as {@link System#nanoTime}.
     */
    record Request(PieceStream stream, Piece first, long end, long endsNanos) {
    }

    private final long origin;
    private final int keptBytes;
    private final Deque<Piece> before = new ArrayDeque<>();
    private final Deque<Piece> ahead = new ArrayDeque<>();
    private PieceStream stream;
    private long requestEnd;
    private long endsNanos;
    private boolean isAnswered;
    private long received;
    private long position;
    private long readStart;
    private long lastReadBytes;

    /**
     * @param position of the request's first byte.
     * @param keptBytes how much of what was read is kept.
     */
    Transfer(Request request, long position, int keptBytes) {
        this.origin = position;
        this.received = position;
        this.position = position;
        this.readStart = position;
        this.keptBytes = keptBytes;
        goOnWith(request);
    }

    /** Where the first request of a read should end. */
    static long firstEnd(long start) {
        return start + FETCH_BYTES + SLACK_BYTES;
    }

    /**
     * Where the next request should end, for a reader that waits for so many bytes. The broker does not say how much it
     * will read, so this expects as much as last time. Beyond that, requests double.
     */
    long nextEnd(int wantedBytes) {
        long expectedEnd = readStart + Math.max(FETCH_BYTES, lastReadBytes);
        return position + Math.max(wantedBytes, Math.abs(expectedEnd - position)) + SLACK_BYTES;
    }

    /** Whether so much has been read that its reader is likely to go on. */
    boolean isSequential() {
        return position - origin >= SEQUENTIAL_BYTES;
    }

    /** Whether further bytes take another request. */
    boolean needsRequest() {
        return isAnswered && requestEnd != ALL;
    }

    /** Continues with a request for the bytes after those received; returns the size of its first piece. */
    int goOnWith(Request request) {
        stream = request.stream();
        requestEnd = request.end();
        endsNanos = request.endsNanos();
        isAnswered = false;
        return take(request.first());
    }

    /** Position of the next byte. */
    long position() {
        return position;
    }

    /** Whether nothing is left. */
    boolean isAtEnd() {
        return isAnswered && requestEnd == ALL && ahead.isEmpty();
    }

    /** Bytes that can be read without waiting. */
    int available() {
        Piece piece = ahead.peekFirst();
        return piece == null ? 0 : (int) (piece.end() - position);
    }

    /** Time until the deadline of its request. */
    long remainingNanos() {
        return endsNanos - System.nanoTime();
    }

    /** Bytes that it holds. */
    long heldBytes() {
        return sum(before) + sum(ahead);
    }

    /** An upper bound of the bytes that its request will still deliver. */
    long outstandingBytes() {
        return isAnswered ? 0 : Math.max(0, requestEnd - received);
    }

    /** Waits for the next piece; returns its size, 0 at the end of the response. */
    int advance() throws RpcException, InterruptedException {
        return take(stream.next());
    }

    /** Reads what is available, up to a length. */
    int read(byte[] target, int offset, int length) {
        Piece piece = ahead.getFirst();
        int count = Math.min(length, available());
        System.arraycopy(piece.data(), (int) (position - piece.position()), target, offset, count);
        position += count;
        if (position == piece.end()) {
            before.addLast(ahead.removeFirst());
        }
        dropPassedPieces();
        return count;
    }

    /** Drops the part of the oldest piece that no reader will go back to, which can be half of what it holds. */
    void trim() {
        // A reader may have skipped forward and read nothing.
        dropPassedPieces();
        if (!before.isEmpty() && before.getFirst().position() < position - keptBytes) {
            before.addFirst(before.removeFirst().from(position - keptBytes));
        }
    }

    /** Whether it can continue at a position: within the retained bytes or at their end. */
    boolean reaches(long start) {
        Piece oldest = before.isEmpty() ? ahead.peekFirst() : before.peekFirst();
        return oldest != null && oldest.position() <= start && start <= received;
    }

    /** Begins a new read at a position that it reaches. */
    void goTo(long start) {
        List<Piece> all = new ArrayList<>(before);
        all.addAll(ahead);
        before.clear();
        ahead.clear();
        for (Piece piece : all) {
            (piece.end() <= start ? before : ahead).addLast(piece);
        }
        lastReadBytes = position - readStart;
        readStart = start;
        position = start;
    }

    @Override
    public void close() {
        stream.close();
        before.clear();
        ahead.clear();
    }

    private void dropPassedPieces() {
        while (!before.isEmpty() && before.getFirst().end() <= position - keptBytes) {
            before.removeFirst();
        }
    }

    private int take(Piece piece) {
        if (piece == null) {
            isAnswered = true;
            return 0;
        }
        if (piece.data().length > 0) {
            ahead.addLast(piece);
        }
        received = piece.end();
        return piece.data().length;
    }

    private static long sum(Iterable<Piece> pieces) {
        long total = 0;
        for (Iterator<Piece> each = pieces.iterator(); each.hasNext();) {
            total += each.next().data().length;
        }
        return total;
    }
}
