package io.aquifer.kafka.rpc;

import com.google.protobuf.Empty;
import com.google.protobuf.Int32Value;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import io.grpc.protobuf.ProtoUtils;
import io.netty.channel.ConnectTimeoutException;
import java.net.NoRouteToHostException;
import java.net.UnknownHostException;
import java.nio.charset.StandardCharsets;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;

/** One call of {@code grpc.health.v1.Health/Check}. Its outcome may be read once it {@link #isDone}. */
final class HealthCheck extends ClientCall.Listener<Int32Value> implements AutoCloseable {
    /** These well-known types have the encoding of the protocol's messages, which saves bundling grpc-services. */
    static final MethodDescriptor<Empty, Int32Value> METHOD = MethodDescriptor
            .newBuilder(ProtoUtils.marshaller(Empty.getDefaultInstance()), ProtoUtils.marshaller(Int32Value.getDefaultInstance()))
            .setType(MethodDescriptor.MethodType.UNARY).setFullMethodName("grpc.health.v1.Health/Check").build();
    private static final Metadata.Key<byte[]> ZONE = Metadata.Key.of("aquifer-zone-bin", Metadata.BINARY_BYTE_MARSHALLER);
    private static final Metadata.Key<String> TROUBLE = Metadata.Key.of("aquifer-trouble", Metadata.ASCII_STRING_MARSHALLER);
    private static final int SERVING = 1;
    /** The {@link Prober} judges much earlier, but a late answer still shows that the connection works. */
    private static final long DEADLINE_S = 600;

    private final long sentNanos = System.nanoTime();
    private final CountDownLatch done = new CountDownLatch(1);
    private final ClientCall<Empty, Int32Value> call;
    private int servingStatus;
    private Status status;
    private Metadata trailers;

    /** Sends the request. */
    HealthCheck(Channel channel) {
        call = channel.newCall(METHOD, CallOptions.DEFAULT.withDeadlineAfter(DEADLINE_S, TimeUnit.SECONDS));
        call.start(this, new Metadata());
        call.request(1);
        call.sendMessage(Empty.getDefaultInstance());
        call.halfClose();
    }

    @Override
    public void onMessage(Int32Value response) {
        servingStatus = response.getValue();
    }

    @Override
    public void onClose(Status closedWith, Metadata received) {
        status = closedWith;
        trailers = received;
        done.countDown();
    }

    long sentNanos() {
        return sentNanos;
    }

    boolean await(long timeoutMs) throws InterruptedException {
        return done.await(timeoutMs, TimeUnit.MILLISECONDS);
    }

    boolean isDone() {
        return done.getCount() == 0;
    }

    /** Whether the peer has responded, if only with an error. */
    boolean isAnswered() {
        return isDone() && switch (status.getCode()) {
            case UNAVAILABLE, DEADLINE_EXCEEDED, CANCELLED, INTERNAL, UNKNOWN -> false;
            default -> true;
        };
    }

    /** Whether nothing has come from the host. One that refuses connections is not silent: it may be finishing its calls. */
    boolean isSilent() {
        return !isDone() || status.getCause() instanceof ConnectTimeoutException || status.getCause() instanceof NoRouteToHostException;
    }

    /** Whether it failed because the name has no address. */
    boolean isUnresolved() {
        return isDone() && status.getCause() != null
                && (status.getCause() instanceof UnknownHostException || status.getCause().getCause() instanceof UnknownHostException);
    }

    /** Whether an answer invites calls. An error does, because a proxy may route the service but not its health checks. */
    boolean isServing() {
        return !status.isOk() || servingStatus == SERVING;
    }

    /** The replica's zone; empty if it has none. */
    String zone() {
        byte[] zone = trailers.get(ZONE);
        return zone == null ? "" : new String(zone, StandardCharsets.UTF_8);
    }

    /** The dependencies that the replica cannot use; empty for one that serves or only drains. */
    String trouble() {
        return trailers.containsKey(TROUBLE) ? trailers.get(TROUBLE) : "";
    }

    /** Why there is no answer. */
    String failure() {
        return isDone() ? RpcException.text(status) : "no answer to a health check";
    }

    @Override
    public void close() {
        if (!isDone()) {
            call.cancel("the answer is no longer needed", null);
        }
    }
}
