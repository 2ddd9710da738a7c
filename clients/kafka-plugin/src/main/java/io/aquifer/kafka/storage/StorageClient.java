package io.aquifer.kafka.storage;

import aquifer.metadata.v1.KafkaClusterServiceOuterClass.KafkaBrokerReport;
import aquifer.storage.v1.RemoteStorageServiceGrpc;
import aquifer.storage.v1.RemoteStorageServiceOuterClass.CopyLogSegmentDataResponse;
import aquifer.storage.v1.RemoteStorageServiceOuterClass.DeleteLogSegmentDataRequest;
import aquifer.storage.v1.RemoteStorageServiceOuterClass.DescribeSegmentRequest;
import aquifer.storage.v1.RemoteStorageServiceOuterClass.FetchIndexRequest;
import aquifer.storage.v1.RemoteStorageServiceOuterClass.FetchLogSegmentRequest;
import io.aquifer.kafka.broker.KafkaRelease;
import io.aquifer.kafka.config.Property;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.convert.Segments;
import io.aquifer.kafka.rpc.Caller;
import io.aquifer.kafka.rpc.Endpoints;
import io.aquifer.kafka.rpc.RpcException;
import io.aquifer.kafka.telemetry.Operation;
import io.aquifer.kafka.telemetry.Telemetry;
import io.grpc.MethodDescriptor;
import io.grpc.Status.Code;
import io.grpc.StatusException;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.kafka.server.log.remote.storage.LogSegmentData;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.apache.kafka.server.log.remote.storage.RemoteStorageManager.IndexType;

/**
 * The calls of the storage service. Every call of one segment goes to the same endpoint while it is available, so that
 * caches of replicas do not overlap. Thread-safe.
 */
public final class StorageClient implements AutoCloseable {
    private static final int PIECE_BYTES = 1024 * 1024;
    private static final long MAX_DEFAULT_KEPT_BYTES = 1L << 30;
    /** Otherwise Kafka's list of aborted transactions relies on entries that name the last offset of their batch. */
    private static final boolean MAY_USE_SEEK_INDEX = KafkaRelease.knowsFetchPosition();
    private static final MethodDescriptor<FetchLogSegmentRequest, Piece> FETCH_LOG_SEGMENT =
            PieceMarshaller.piecesOf(RemoteStorageServiceGrpc.getFetchLogSegmentMethod());
    private static final MethodDescriptor<FetchIndexRequest, Piece> FETCH_INDEX =
            PieceMarshaller.piecesOf(RemoteStorageServiceGrpc.getFetchIndexMethod());

    private final Endpoints endpoints;
    private final Caller caller;
    private final KeptTransfers kept;
    private final Duration copyDeadline;
    private final Duration fetchDeadline;
    private final Duration stall;

    /** A client; nothing is connected before {@link #connect} or the first call. {@code onDropped} runs when memory for kept streams is short. */
    public StorageClient(Settings settings, Runnable onDropped) {
        endpoints = Endpoints.open(settings);
        caller = new Caller(endpoints, settings);
        copyDeadline = settings.duration(Property.COPY_DEADLINE_MS);
        fetchDeadline = settings.duration(Property.FETCH_DEADLINE_MS);
        stall = settings.duration(Property.STALL_MS);
        kept = new KeptTransfers(
                settings.duration(Property.FETCH_KEEP_MS),
                keptBytes(settings),
                settings.number(Property.FETCH_WINDOW_BYTES) + PIECE_BYTES,
                fetchDeadline.dividedBy(2),
                onDropped);
    }

    /** Starts probing every endpoint, so that the first read does not spend its fetch's wait on loading Netty and on handshakes. */
    public void connect(String zone) {
        endpoints.startProbing(zone);
    }

    /** A report with only the preferred zone and the unreachable replicas. */
    KafkaBrokerReport network() {
        return KafkaBrokerReport.newBuilder().setZone(endpoints.zone()).addAllUnreachable(endpoints.unreachable()).build();
    }

    /**
     * Copies a segment. A copy that has begun starts again if its replica fails, and once if another replica may still reach the store,
     * because Kafka would first wait for its task interval. The service lets copies of one id race: one that succeeds is whole, and
     * one that is ABORTED needs a new id from Kafka.
     */
    public CopyLogSegmentDataResponse copy(Operation operation, RemoteLogSegmentMetadata metadata, LogSegmentData data)
            throws RpcException, IOException {
        SegmentUpload upload = new SegmentUpload(metadata, data, stall, operation);
        AtomicBoolean mayTryAnother = new AtomicBoolean(endpoints.all().size() > 1);
        return caller.call(operation, affinity(metadata), copyDeadline, (channel, options) -> {
            try {
                return upload.run(channel, options);
            } catch (RpcException | StatusException error) {
                RpcException failure = RpcException.of(error);
                boolean isRepeatable = !upload.hasBegun() || failure.isRefusal() || failure.isEndpointDown()
                        || (failure.code() == Code.UNAVAILABLE && mayTryAnother.getAndSet(false));
                throw isRepeatable ? failure : failure.unrepeatable();
            }
        });
    }

    /**
     * Opens the bytes from a position on; the operation ends when the stream is closed. Reuses a transfer left at that
     * position.
     */
    public InputStream fetch(Operation operation, RemoteLogSegmentMetadata metadata, long start, Long endInclusive) throws RpcException {
        var range = new KeptTransfers.Range(metadata.topicIdPartition(), metadata.remoteLogSegmentId().id(), endInclusive);
        SegmentInputStream.Source source = (position, end) -> request(operation, metadata, position, end, endInclusive);
        return SegmentInputStream.open(source, kept, range, operation, start);
    }

    /** Registers the metrics of kept streams and TLS reloads. */
    public void showIn(Telemetry telemetry) {
        telemetry.gauge("FetchesKept", "fetches.kept", kept::count);
        telemetry.gauge("FetchesContinued", "fetches.continued", kept::continued);
        endpoints.showIn(telemetry);
    }

    /** Reads a whole index. */
    public byte[] fetchIndex(Operation operation, RemoteLogSegmentMetadata metadata, IndexType type) throws RpcException {
        FetchIndexRequest request = FetchIndexRequest.newBuilder()
                .setMetadata(Segments.toProto(metadata)).setIndexType(Segments.toProto(type)).setForSeeking(MAY_USE_SEEK_INDEX).build();
        return caller.call(operation, affinity(metadata), fetchDeadline, (channel, options) -> {
            ByteArrayOutputStream all = new ByteArrayOutputStream();
            try (var stream = PieceStream.open(channel, options, FETCH_INDEX, request, 0, 0, stall)) {
                for (Piece piece = stream.next(); piece != null; piece = stream.next()) {
                    all.writeBytes(piece.data());
                    operation.moved(piece.data().length);
                }
            }
            return all.toByteArray();
        });
    }

    /** Reads the transaction index; empty if the segment's manifest lists none. */
    public Optional<byte[]> transactionIndex(Operation operation, RemoteLogSegmentMetadata metadata) throws RpcException {
        try {
            return Optional.of(fetchIndex(operation, metadata, IndexType.TRANSACTION));
        } catch (RpcException error) {
            if (error.isNotFound() && error.reason().equals("INDEX_NOT_FOUND")) {
                return Optional.empty();
            }
            throw error;
        }
    }

    /** Deletes a segment with its indexes; idempotent. */
    public void delete(Operation operation, RemoteLogSegmentMetadata metadata) throws RpcException {
        kept.drop(metadata.remoteLogSegmentId().id());
        DeleteLogSegmentDataRequest request = DeleteLogSegmentDataRequest.newBuilder().setMetadata(Segments.toProto(metadata)).build();
        try {
            caller.unary(operation, affinity(metadata), RemoteStorageServiceGrpc.getDeleteLogSegmentDataMethod(), request);
        } catch (RpcException error) {
            if (!error.isNotFound()) {
                throw error;
            }
        }
    }

    /** Whether the store has the segment with a manifest, intact or corrupt; for a read, see {@link Caller#unaryForRead}. */
    public boolean hasManifest(Operation operation, RemoteLogSegmentMetadata metadata, boolean isForRead) throws RpcException {
        DescribeSegmentRequest request = DescribeSegmentRequest.newBuilder().setMetadata(Segments.toProto(metadata)).build();
        try {
            if (isForRead) {
                caller.unaryForRead(operation, affinity(metadata), RemoteStorageServiceGrpc.getDescribeSegmentMethod(), request);
            } else {
                caller.unary(operation, affinity(metadata), RemoteStorageServiceGrpc.getDescribeSegmentMethod(), request);
            }
            return true;
        } catch (RpcException error) {
            if (error.isNotFound() || error.code() == Code.DATA_LOSS) {
                return !error.isNotFound();
            }
            throw error;
        }
    }

    @Override
    public void close() {
        kept.close();
        endpoints.close();
    }

    /** A read that names its end is one request. Any other stops at {@code wantedEnd}, unless the segment ends first. */
    private Transfer.Request request(Operation operation, RemoteLogSegmentMetadata metadata, long position, long wantedEnd, Long endInclusive)
            throws RpcException {
        FetchLogSegmentRequest.Builder request = FetchLogSegmentRequest.newBuilder()
                .setMetadata(Segments.toProto(metadata)).setStartPosition(position);
        boolean isPart = endInclusive == null && wantedEnd < metadata.segmentSizeInBytes();
        if (isPart) {
            request.setEndPosition(wantedEnd - 1).setMayContinue(true);
        } else if (endInclusive != null) {
            request.setEndPosition(endInclusive);
        }
        long endsNanos = System.nanoTime() + fetchDeadline.toNanos();
        return caller.call(operation, affinity(metadata), fetchDeadline, (channel, options) -> {
            PieceStream stream = PieceStream.open(
                    channel, options, FETCH_LOG_SEGMENT, request.build(), position, isPart ? wantedEnd : position, stall);
            boolean opened = false;
            try {
                var begun = new Transfer.Request(stream, stream.next(), isPart ? wantedEnd : Transfer.ALL, endsNanos);
                opened = true;
                return begun;
            } finally {
                if (!opened) {
                    stream.close();
                }
            }
        });
    }

    /** By default the memory grows with the broker, whose heap is 1 GiB out of the box and some GiB in production. */
    private static long keptBytes(Settings settings) {
        return settings.isSet(Property.FETCH_KEEP_BYTES)
                ? settings.number(Property.FETCH_KEEP_BYTES)
                : Math.min(Runtime.getRuntime().maxMemory() / 8, MAX_DEFAULT_KEPT_BYTES);
    }

    private static String affinity(RemoteLogSegmentMetadata metadata) {
        return metadata.remoteLogSegmentId().id().toString();
    }
}
