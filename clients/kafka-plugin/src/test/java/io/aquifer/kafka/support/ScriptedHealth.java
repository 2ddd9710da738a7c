package io.aquifer.kafka.support;

import com.google.protobuf.Empty;
import com.google.protobuf.Int32Value;
import io.grpc.BindableService;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.ServerCall;
import io.grpc.ServerServiceDefinition;
import io.grpc.Status;
import io.grpc.protobuf.ProtoUtils;
import java.nio.charset.StandardCharsets;
import java.util.concurrent.atomic.AtomicInteger;

/** A health service with the trailers of Aquifer's services. */
public final class ScriptedHealth implements BindableService {
    private static final MethodDescriptor<Empty, Int32Value> CHECK = MethodDescriptor
            .newBuilder(ProtoUtils.marshaller(Empty.getDefaultInstance()), ProtoUtils.marshaller(Int32Value.getDefaultInstance()))
            .setType(MethodDescriptor.MethodType.UNARY).setFullMethodName("grpc.health.v1.Health/Check").build();

    /** Number of checks that have arrived. */
    public final AtomicInteger checks = new AtomicInteger();
    public volatile String zone = "";
    public volatile String trouble = "";
    public volatile boolean draining;

    /** Returns when the only caller has acted on a check that began after this call. */
    public void awaitProbe() throws Exception {
        int before = checks.get();
        Eventually.eventually("it has been probed", () -> checks.get() >= before + 2);
    }

    @Override
    public ServerServiceDefinition bindService() {
        return ServerServiceDefinition.builder(CHECK.getServiceName()).addMethod(CHECK, (call, headers) -> {
            checks.incrementAndGet();
            Metadata trailers = new Metadata();
            trailers.put(Metadata.Key.of("aquifer-zone-bin", Metadata.BINARY_BYTE_MARSHALLER), zone.getBytes(StandardCharsets.UTF_8));
            trailers.put(Metadata.Key.of("aquifer-trouble", Metadata.ASCII_STRING_MARSHALLER), trouble);
            call.request(1);
            return new ServerCall.Listener<Empty>() {
                @Override
                public void onHalfClose() {
                    call.sendHeaders(new Metadata());
                    call.sendMessage(Int32Value.of(draining || !trouble.isEmpty() ? 2 : 1));
                    call.close(Status.OK, trailers);
                }
            };
        }).build();
    }
}
