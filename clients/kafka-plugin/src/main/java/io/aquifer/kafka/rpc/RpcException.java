package io.aquifer.kafka.rpc;

import com.google.protobuf.Any;
import com.google.protobuf.InvalidProtocolBufferException;
import com.google.rpc.ErrorInfo;
import com.google.rpc.RetryInfo;
import io.grpc.Status;
import io.grpc.Status.Code;
import io.grpc.protobuf.StatusProto;
import java.time.Duration;
import java.util.Optional;

/** A failed call, with its gRPC code, {@code aquifer.errors.v1} reason and retry delay. */
public final class RpcException extends Exception {
    private static final long serialVersionUID = 1L;
    private static final String DOMAIN = "aquifer";
    private static final String PEER_UNAVAILABLE = "PEER_UNAVAILABLE";
    private static final String CLUSTER_MISMATCH = "CLUSTER_MISMATCH";

    private final Code code;
    private final String reason;
    private final transient Duration retryAfter;
    private final boolean repeatable;

    private RpcException(Code code, String reason, String message, Duration retryAfter, Throwable cause) {
        this(code + " (" + reason + "): " + message, code, reason, retryAfter, true, cause);
    }

    private RpcException(String message, Code code, String reason, Duration retryAfter, boolean repeatable, Throwable cause) {
        super(message, cause);
        this.code = code;
        this.reason = reason;
        this.retryAfter = retryAfter;
        this.repeatable = repeatable;
    }

    /** Decodes what a stub threw. */
    public static RpcException of(Throwable failure) {
        if (failure instanceof RpcException known) {
            return known;
        }
        Status status = Status.fromThrowable(failure);
        com.google.rpc.Status details = StatusProto.fromThrowable(failure);
        String reason = bareReason(status);
        Duration retryAfter = null;
        if (details != null) {
            for (Any detail : details.getDetailsList()) {
                ErrorInfo info = unpacked(detail, ErrorInfo.class);
                reason = info != null && info.getDomain().equals(DOMAIN) ? info.getReason() : reason;
                RetryInfo retry = unpacked(detail, RetryInfo.class);
                retryAfter = retry != null ? duration(retry.getRetryDelay()) : retryAfter;
            }
        }
        return new RpcException(status.getCode(), reason, text(status), retryAfter, failure);
    }

    /** The calling thread was interrupted; the caller must restore the interrupt flag. */
    static RpcException interrupted(InterruptedException cause) {
        return new RpcException(Code.CANCELLED, "INTERRUPTED", "the calling thread was interrupted", null, cause);
    }

    /** The transfer made no progress for too long. */
    public static RpcException stalled(Duration waited, Throwable cause) {
        String text = "the service made no progress for " + waited.toMillis() + " ms";
        return new RpcException(Code.UNAVAILABLE, PEER_UNAVAILABLE, text, null, cause);
    }

    /** The received bytes are corrupt. */
    public static RpcException damaged(String complaint) {
        return new RpcException(Code.DATA_LOSS, "CHECKSUM_MISMATCH", complaint, null, null);
    }

    /** The topic is another cluster's. */
    public static RpcException ofAnotherCluster(String text) {
        return new RpcException(Code.FAILED_PRECONDITION, CLUSTER_MISMATCH, text, null, null);
    }

    /** The overall deadline expired; the last failure is the cause. */
    static RpcException outOfTime(Throwable last) {
        return new RpcException(Code.DEADLINE_EXCEEDED, "DEADLINE_EXCEEDED", "no time was left for another attempt", null, last);
    }

    /** The same failure, marked non-retriable because the service has received part of the operation. */
    public RpcException unrepeatable() {
        return new RpcException(getMessage(), code, reason, retryAfter, false, this);
    }

    /** Whether the operation may be retried. */
    boolean isRepeatable() {
        return repeatable;
    }

    /** gRPC's code. */
    public Code code() {
        return code;
    }

    /** The reason in {@code aquifer.errors.v1}, or a bare one for what gRPC itself reports. */
    public String reason() {
        return reason;
    }

    /** The retry delay that the service requested, if any. */
    public Optional<Duration> retryAfter() {
        return Optional.ofNullable(retryAfter);
    }

    /** Whether the endpoint was unreachable, as opposed to returning an error. */
    public boolean isEndpointDown() {
        return reason.equals(PEER_UNAVAILABLE) || reason.equals("NOT_READY");
    }

    /** Whether it was made by {@link #ofAnotherCluster}. */
    public boolean isOfAnotherCluster() {
        return reason.equals(CLUSTER_MISMATCH) && getCause() == null;
    }

    /** Whether the service refused before it did anything. */
    public boolean isRefusal() {
        return reason.equals("NOT_READY") || reason.equals("COPY_QUOTA");
    }

    /** Whether the service itself reported not found; a proxy may use the same code for a route. */
    public boolean isNotFound() {
        return code == Code.NOT_FOUND && !reason.equals(code.name());
    }

    private static String bareReason(Status status) {
        String description = status.getDescription() == null ? "" : status.getDescription();
        boolean cut = status.getCode() == Code.INTERNAL && description.contains("RST_STREAM");
        return status.getCode() == Code.UNAVAILABLE || cut ? PEER_UNAVAILABLE : status.getCode().name();
    }

    /** The description of a status, with that of its cause. */
    static String text(Status status) {
        String text = status.getDescription() == null ? "no details" : status.getDescription();
        return status.getCause() == null ? text : text + " (" + status.getCause().getMessage() + ")";
    }

    private static Duration duration(com.google.protobuf.Duration value) {
        return Duration.ofSeconds(value.getSeconds(), value.getNanos());
    }

    private static <T extends com.google.protobuf.Message> T unpacked(Any detail, Class<T> type) {
        try {
            return detail.is(type) ? detail.unpack(type) : null;
        } catch (InvalidProtocolBufferException error) {
            return null;
        }
    }
}
