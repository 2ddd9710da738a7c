package io.aquifer.kafka.support;

import aquifer.common.v1.Segment;
import aquifer.metadata.v1.RemoteLogMetadataServiceGrpc.RemoteLogMetadataServiceImplBase;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.AddRemoteLogSegmentMetadataRequest;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.AddRemoteLogSegmentMetadataResponse;
import aquifer.metadata.v1.RemoteLogMetadataServiceOuterClass.WatchPartitionResponse;
import aquifer.metadata.v1.SegmentWatchServiceGrpc.SegmentWatchServiceImplBase;
import aquifer.metadata.v1.SegmentWatchServiceOuterClass.PartitionUpdate;
import aquifer.metadata.v1.SegmentWatchServiceOuterClass.WatchCursor;
import aquifer.metadata.v1.SegmentWatchServiceOuterClass.WatchSegmentsRequest;
import aquifer.metadata.v1.SegmentWatchServiceOuterClass.WatchSegmentsResponse;
import aquifer.metadata.v1.SegmentWatchServiceOuterClass.WatchedPartition;
import aquifer.metadata.v1.SegmentWatchServiceOuterClass.WatchedTopic;
import io.aquifer.kafka.convert.Segments;
import io.grpc.BindableService;
import io.grpc.Server;
import io.grpc.Status;
import io.grpc.netty.NettyServerBuilder;
import io.grpc.stub.StreamObserver;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.NavigableMap;
import java.util.Set;
import java.util.TreeMap;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;

/**
 * A metadata service for one broker, whose partitions all have the same segments. It forgets its history when a test says so, and can
 * hold back what the watch is to get.
 */
public final class ScriptedMetadata extends RemoteLogMetadataServiceImplBase implements AutoCloseable {
    private final NavigableMap<Long, Segment.RemoteLogSegmentMetadata> present = new TreeMap<>();
    private final List<Long> watchedFrom = new ArrayList<>();
    private final Map<Long, Long> sentById = new HashMap<>();
    private final Set<String> failingTopics = new HashSet<>();
    private final Server server;
    private StreamObserver<WatchSegmentsResponse> watch;
    private Status refusal;
    private String history = "first";
    private long historyFrom;
    private long heldBackFrom = Long.MAX_VALUE;
    private boolean isSilent;
    private boolean acknowledgesWrites;
    private int streams;
    private int largestRequest;
    private int writes;

    /** A service that knows nothing yet, beside others. */
    public ScriptedMetadata(BindableService... others) throws IOException {
        NettyServerBuilder builder = NettyServerBuilder.forAddress(new InetSocketAddress("127.0.0.1", 0));
        List.of(others).forEach(builder::addService);
        server = builder.addService(this).addService(new Watches()).build().start();
    }

    /** Where it listens. */
    public String address() {
        return "127.0.0.1:" + server.getPort();
    }

    /** Adds a change that brokers of this version do not understand: a segment without a state. */
    public synchronized void putNonsense(long version, RemoteLogSegmentMetadata segment) {
        present.put(version, Segments.toProto(segment).toBuilder().clearState().build());
        sendAll();
    }

    /** Adds a segment with the version of its change; the watch learns of it. */
    public synchronized void put(long version, RemoteLogSegmentMetadata segment) {
        present.put(version, Segments.toProto(segment));
        sendAll();
    }

    /** Removes what changed at a version, together with every change up to another one; the watch does not learn of it. */
    public synchronized void forget(long version, long upTo) {
        present.remove(version);
        historyFrom = upTo;
    }

    /** Replaces the database with an empty one of another history. */
    public synchronized void rebuild() {
        present.clear();
        history += " rebuilt";
    }

    /** Keeps changes from a version on from the watch, which therefore does not catch up. */
    public synchronized void holdBackFrom(long version) {
        heldBackFrom = version;
    }

    /** Sends what was held back. */
    public synchronized void release() {
        heldBackFrom = Long.MAX_VALUE;
        sendAll();
    }

    /** Breaks the watch. */
    public synchronized void breakWatch() {
        watch.onError(Status.UNAVAILABLE.withDescription("scripted").asRuntimeException());
        watch = null;
    }

    /** Refuses new streams with a status; null accepts them again. */
    public synchronized void refuseStreams(Status status) {
        refusal = status;
    }

    /** Decides whether new streams are left without a response. */
    public synchronized void ignoreStreams(boolean isIgnoring) {
        isSilent = isIgnoring;
    }

    /** Versions from which partitions were added to the watch; 0 without a cursor. */
    public synchronized List<Long> watchedFrom() {
        return List.copyOf(watchedFrom);
    }

    /** Number of partitions in the current stream. */
    public synchronized int watched() {
        return sentById.size();
    }

    /** Number of streams that were opened. */
    public synchronized int streams() {
        return streams;
    }

    /** The most partitions that one request has added. */
    public synchronized int largestRequest() {
        return largestRequest;
    }

    /** Fails every load of a topic's partitions. */
    public synchronized void failLoadsOf(String topic) {
        failingTopics.add(topic);
    }

    /** Answers writes from now on, but stores none. */
    public synchronized void acknowledgeWrites() {
        acknowledgesWrites = true;
    }

    /** Number of writes that arrived. */
    public synchronized int writes() {
        return writes;
    }

    @Override
    public synchronized void addRemoteLogSegmentMetadata(
            AddRemoteLogSegmentMetadataRequest request, StreamObserver<AddRemoteLogSegmentMetadataResponse> observer) {
        writes++;
        if (acknowledgesWrites) {
            observer.onNext(AddRemoteLogSegmentMetadataResponse.getDefaultInstance());
            observer.onCompleted();
        }
    }

    @Override
    public void close() {
        server.shutdownNow();
    }

    private synchronized void opened(StreamObserver<WatchSegmentsResponse> observer) {
        streams++;
        if (refusal != null) {
            observer.onError(refusal.asRuntimeException());
        } else if (!isSilent) {
            watch = observer;
            sentById.clear();
        }
    }

    private synchronized void asked(StreamObserver<WatchSegmentsResponse> observer, WatchSegmentsRequest request) {
        if (observer != watch) {
            return;
        }
        request.getRemovedList().forEach(sentById::remove);
        List<PartitionUpdate> updates = new ArrayList<>();
        for (WatchedTopic topic : request.getAddedList()) {
            for (WatchedPartition partition : topic.getPartitionsList()) {
                long from = partition.getCursor().getVersion();
                watchedFrom.add(from);
                boolean isPruned = 0 < from && from < historyFrom;
                updates.add(failingTopics.contains(topic.getName())
                        ? PartitionUpdate.newBuilder().setId(partition.getId()).setError("scripted").build()
                        : after(partition.getId(), isPruned ? 0 : from).setReset(isPruned).build());
            }
        }
        largestRequest = Math.max(largestRequest, updates.size());
        respond(updates);
    }

    private synchronized void ended(StreamObserver<WatchSegmentsResponse> observer) {
        if (observer == watch) {
            watch = null;
        }
    }

    private void sendAll() {
        respond(Map.copyOf(sentById).entrySet().stream().map(sent -> after(sent.getKey(), sent.getValue()).build()).toList());
    }

    private PartitionUpdate.Builder after(long id, long from) {
        PartitionUpdate.Builder update = PartitionUpdate.newBuilder().setId(id).setCaughtUp(present.ceilingKey(heldBackFrom) == null);
        sentById.put(id, from);
        present.subMap(from, false, heldBackFrom, false).forEach((version, segment) -> {
            update.addChanges(WatchPartitionResponse.newBuilder().setVersion(version).setSegment(segment));
            sentById.put(id, version);
        });
        return update.setCursor(WatchCursor.newBuilder().setVersion(sentById.get(id)));
    }

    private void respond(List<PartitionUpdate> updates) {
        if (watch != null) {
            watch.onNext(WatchSegmentsResponse.newBuilder().setHistory(history).addAllUpdates(updates).build());
        }
    }

    private final class Watches extends SegmentWatchServiceImplBase {
        @Override
        public StreamObserver<WatchSegmentsRequest> watchSegments(StreamObserver<WatchSegmentsResponse> observer) {
            opened(observer);
            return new StreamObserver<>() {
                @Override
                public void onNext(WatchSegmentsRequest request) {
                    asked(observer, request);
                }

                @Override
                public void onError(Throwable error) {
                    ended(observer);
                }

                @Override
                public void onCompleted() {
                    ended(observer);
                    observer.onCompleted();
                }
            };
        }
    }
}
