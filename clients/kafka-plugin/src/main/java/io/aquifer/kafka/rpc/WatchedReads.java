package io.aquifer.kafka.rpc;

import io.netty.channel.AdaptiveRecvByteBufAllocator;
import io.netty.channel.RecvByteBufAllocator;
import io.netty.util.UncheckedBooleanSupplier;

/** Sizes a connection's reads, and reports those that bring data. gRPC shows only the whole messages that a call has asked for. */
final class WatchedReads implements RecvByteBufAllocator {
    private static final int MIN_READ_BYTES = 2048;
    /** With Netty's 64 KiB, a piece takes sixteen system calls. */
    private static final int MAX_READ_BYTES = 512 * 1024;
    /** Less may be the pings and window updates that gRPC sends even for a process that hangs. */
    private static final int MIN_DATA_BYTES = 1024;

    @SuppressWarnings("deprecation")
    private final class Watching extends DelegatingHandle implements ExtendedHandle {
        Watching(Handle sizing) {
            super(sizing);
        }

        @Override
        public void lastBytesRead(int bytes) {
            if (bytes >= MIN_DATA_BYTES) {
                onData.run();
            }
            super.lastBytesRead(bytes);
        }

        @Override
        public boolean continueReading(UncheckedBooleanSupplier maybeMoreData) {
            return ((ExtendedHandle) delegate()).continueReading(maybeMoreData);
        }
    }

    private final AdaptiveRecvByteBufAllocator sizes = new AdaptiveRecvByteBufAllocator(MIN_READ_BYTES, MIN_READ_BYTES, MAX_READ_BYTES);
    private final Runnable onData;

    WatchedReads(Runnable onData) {
        this.onData = onData;
    }

    @Override
    @SuppressWarnings("deprecation")
    public Handle newHandle() {
        return new Watching(sizes.newHandle());
    }
}
