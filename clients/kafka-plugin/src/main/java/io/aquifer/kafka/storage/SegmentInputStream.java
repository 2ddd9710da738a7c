package io.aquifer.kafka.storage;

import io.aquifer.kafka.rpc.RpcException;
import io.aquifer.kafka.telemetry.Operation;
import java.io.IOException;
import java.io.InputStream;
import java.io.InterruptedIOException;
import java.time.Duration;
import java.util.Objects;

/**
 * The bytes of a segment from a position on, fetched as they are read. Closing it before the end hands the transfer back.
 *
 * <p>A failed transfer resumes at its position, on another endpoint if possible. Not thread-safe, but another thread
 * may call {@link #close} between reads.
 */
final class SegmentInputStream extends InputStream {
    /** Makes the requests of one read. */
    @FunctionalInterface
    interface Source {
        /**
         * Requests the bytes from a position on and reads the first piece.
         *
         * @param end where the request should end, or {@link Transfer#ALL}.
         * @throws RpcException the final failure, after retries.
         */
        Transfer.Request request(long position, long end) throws RpcException;
    }

    private static final int MOST_RESUMES_WITHOUT_PROGRESS = 3;

    private final Source source;
    private final KeptTransfers kept;
    private final KeptTransfers.Range range;
    private final Operation operation;
    private Transfer transfer;
    private boolean isOwn;
    private int resumes;
    private boolean failed;
    private boolean closed;

    private SegmentInputStream(Source source, KeptTransfers kept, KeptTransfers.Range range, Operation operation) {
        this.source = source;
        this.kept = kept;
        this.range = range;
        this.operation = operation;
    }

    /** Continues a transfer left by an earlier reader, or else opens eagerly, so that a missing segment is reported here. */
    static SegmentInputStream open(Source source, KeptTransfers kept, KeptTransfers.Range range, Operation operation, long position)
            throws RpcException {
        SegmentInputStream stream = new SegmentInputStream(source, kept, range, operation);
        stream.transfer = kept.take(range, position);
        if (stream.transfer == null) {
            boolean isStream = kept.followsFinished(range.partition(), position) && kept.hasRoomForStreams();
            stream.begin(position, isStream ? Transfer.ALL : Transfer.firstEnd(position));
        } else {
            operation.continuing();
        }
        return stream;
    }

    @Override
    public int read() throws IOException {
        byte[] one = new byte[1];
        return read(one, 0, 1) < 0 ? -1 : one[0] & 0xFF;
    }

    @Override
    public int read(byte[] target, int offset, int length) throws IOException {
        Objects.checkFromIndexSize(offset, length, target.length);
        if (closed) {
            throw new IOException("the stream is closed");
        }
        if (failed) {
            throw new IOException("the stream has already failed");
        }
        if (length == 0) {
            return 0;
        }
        while (transfer.available() == 0 && !transfer.isAtEnd()) {
            advance(length);
        }
        return transfer.isAtEnd() ? -1 : transfer.read(target, offset, length);
    }

    /** Bytes that can be read without waiting. */
    @Override
    public int available() {
        return closed ? 0 : transfer.available();
    }

    @Override
    public void close() {
        if (closed) {
            return;
        }
        closed = true;
        if (!failed && transfer.isAtEnd() && transfer.isSequential() && range.endInclusive() == null) {
            kept.noteFinished(range.partition());
        }
        if (failed || transfer.isAtEnd()) {
            transfer.close();
        } else {
            kept.keep(range, transfer);
        }
        operation.close();
    }

    private void begin(long position, long end) throws RpcException {
        transfer = new Transfer(source.request(position, end), position, kept.keptBytes());
        isOwn = true;
        operation.moved(transfer.available());
    }

    /** A stream to the end runs some MiB ahead of its reader, which pays only if it is kept until they are read. */
    private void requestMore(int wantedBytes) throws IOException {
        long position = transfer.position();
        long end = transfer.isSequential() && kept.hasRoomForStreams() ? Transfer.ALL : transfer.nextEnd(wantedBytes);
        try {
            operation.moved(transfer.goOnWith(source.request(position, end)));
            isOwn = true;
        } catch (RpcException error) {
            throw failed(new IOException("reading at position " + position + " failed: " + error.getMessage(), error));
        }
    }

    private void advance(int wantedBytes) throws IOException {
        if (transfer.needsRequest()) {
            requestMore(wantedBytes);
            return;
        }
        try {
            operation.moved(transfer.advance());
            resumes = 0;
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            throw failed(new InterruptedIOException("interrupted while reading at position " + transfer.position()));
        } catch (RpcException failure) {
            resume(failure);
        }
    }

    private void resume(RpcException failure) throws IOException {
        long position = transfer.position();
        transfer.close();
        // A reused transfer may have failed while it was idle.
        boolean repeatable = failure.isEndpointDown() || !isOwn;
        if (!repeatable || ++resumes > MOST_RESUMES_WITHOUT_PROGRESS) {
            throw failed(new IOException("reading at position " + position + " failed: " + failure.getMessage(), failure));
        }
        operation.retrying(failure.reason(), resumes, Duration.ZERO);
        try {
            begin(position, Transfer.firstEnd(position));
        } catch (RpcException error) {
            throw failed(new IOException("resuming the read at position " + position + " failed: " + error.getMessage(), error));
        }
    }

    private IOException failed(IOException error) {
        failed = true;
        transfer.close();
        return operation.failed(error);
    }
}
