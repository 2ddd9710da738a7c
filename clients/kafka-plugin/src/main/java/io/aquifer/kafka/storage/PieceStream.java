package io.aquifer.kafka.storage;

import io.aquifer.kafka.rpc.InterruptGrace;
import io.aquifer.kafka.rpc.RpcException;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.MethodDescriptor;
import io.grpc.StatusException;
import io.grpc.stub.BlockingClientCall;
import io.grpc.stub.ClientCalls;
import java.time.Duration;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** A server stream of pieces. One piece is requested ahead of the reader, besides what fits into the stream's window. */
final class PieceStream implements AutoCloseable {
    private static final long LET_GO_NANOS = TimeUnit.SECONDS.toNanos(5);

    private final BlockingClientCall<?, Piece> call;
    private final Duration stall;
    private final long leastEnd;
    private long position;
    private boolean ended;

    private PieceStream(BlockingClientCall<?, Piece> call, long position, long leastEnd, Duration stall) {
        this.call = call;
        this.position = position;
        this.leastEnd = leastEnd;
        this.stall = stall;
    }

    /** Opens a stream whose first piece begins at a position, and which must not end before {@code leastEnd}. */
    static <Q> PieceStream open(
            Channel channel, CallOptions options, MethodDescriptor<Q, Piece> method, Q request, long position, long leastEnd,
            Duration stall) {
        return new PieceStream(ClientCalls.blockingV2ServerStreamingCall(channel, method, options, request), position, leastEnd, stall);
    }

    /** The next piece, checked; null at the end. */
    Piece next() throws RpcException, InterruptedException {
        if (ended) {
            return null;
        }
        try {
            Piece piece = InterruptGrace.<Piece, StatusException>await(stall.toNanos(), nanos -> call.read(nanos, TimeUnit.NANOSECONDS));
            if (piece == null) {
                ended = true;
                if (position < leastEnd) {
                    throw RpcException.damaged("the response ends at " + position + " instead of " + leastEnd);
                }
                return null;
            }
            piece.check(position);
            position = piece.end();
            return piece;
        } catch (TimeoutException error) {
            throw RpcException.stalled(stall, error);
        } catch (StatusException error) {
            ended = true;
            throw RpcException.of(error);
        }
    }

    /** Cancels the transfer and discards the data in flight. */
    @Override
    public void close() {
        if (!ended) {
            ended = true;
            cancel(call, "closed by the reader");
        }
    }

    /** Cancels a call and drains it, because unread messages leak direct memory. */
    static void cancel(BlockingClientCall<?, ?> call, String reason) {
        call.cancel(reason, null);
        boolean interrupted = Thread.interrupted();
        long ends = System.nanoTime() + LET_GO_NANOS;
        for (boolean isOver = false; !isOver;) {
            try {
                isOver = call.read(Math.max(1, ends - System.nanoTime()), TimeUnit.NANOSECONDS) == null;
            } catch (StatusException | TimeoutException error) {
                isOver = true;
            } catch (InterruptedException error) {
                interrupted = true;
            }
        }
        if (interrupted) {
            Thread.currentThread().interrupt();
        }
    }
}
