package io.aquifer.kafka.storage;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import aquifer.storage.v1.RemoteStorageServiceOuterClass.FetchLogSegmentRequest;
import io.aquifer.kafka.GrpcRemoteStorageManager;
import io.aquifer.kafka.support.BuiltSegment;
import io.aquifer.kafka.support.ScriptedStorage;
import io.grpc.Status.Code;
import java.io.IOException;
import java.io.InputStream;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.stream.Stream;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentId;
import org.apache.kafka.server.log.remote.storage.RemoteLogSegmentMetadata;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** The requests and bytes that fetches cost, when they read as Kafka's RemoteLogManager does. */
class RequestedBytesTest {
    private static final int MIB = 1024 * 1024;
    private static final int LOG_BYTES = 8_000_000;
    private static final int LARGE_BATCH = 1_000_000;
    private static final int SMALL_BATCH = 16_000;
    private static final int HEADER = 17;

    private final byte[] log = new byte[LOG_BYTES];
    private final GrpcRemoteStorageManager manager = new GrpcRemoteStorageManager();
    private ScriptedStorage service;

    @BeforeEach
    void start() throws IOException {
        new Random(1).nextBytes(log);
        service = new ScriptedStorage(log);
        keepAtMost(16 * MIB);
    }

    @AfterEach
    void stop() {
        manager.close();
        service.close();
    }

    @Test
    void aSeekRequestsLittleMoreThanItReads() throws Exception {
        fetch(segment(LOG_BYTES), 3 * LARGE_BATCH, LARGE_BATCH);
        assertEquals(2, service.fetches.size());
        assertTrue(requestedBytes() <= LARGE_BATCH + MIB + 64 * 1024, requestedBytes() + " bytes");
        assertTrue(service.fetches.stream().allMatch(FetchLogSegmentRequest::getMayContinue));
    }

    @Test
    void aSeekAmongSmallBatchesIsOneRequest() throws Exception {
        fetch(segment(LOG_BYTES), 100 * SMALL_BATCH, SMALL_BATCH);
        assertEquals(1, service.fetches.size());
        assertEquals(Transfer.KEPT_BYTES, requestedBytes());
    }

    @Test
    void aSequentialReaderGetsAStreamToTheEnd() throws Exception {
        consume(1, LARGE_BATCH);
        assertEquals(LOG_BYTES, requestedBytes());
        FetchLogSegmentRequest last = service.fetches.get(service.fetches.size() - 1);
        assertFalse(last.hasEndPosition());
        assertTrue(last.getStartPosition() < 5 * MIB, "the stream begins at " + last.getStartPosition());
    }

    @Test
    void aSequentialReaderGetsOneStreamForTheNextSegment() throws Exception {
        TopicIdPartition partition = BuiltSegment.partition();
        consume(List.of(segment(partition, LOG_BYTES)), LARGE_BATCH);
        service.fetches.clear();
        fetch(segment(LOG_BYTES), 0, LARGE_BATCH);
        fetch(segment(partition, LOG_BYTES), 3 * LARGE_BATCH, LARGE_BATCH);
        assertTrue(service.fetches.stream().allMatch(FetchLogSegmentRequest::hasEndPosition), "seeks are bounded");

        service.fetches.clear();
        consume(List.of(segment(partition, LOG_BYTES)), LARGE_BATCH);
        assertEquals(1, service.fetches.size());
        assertEquals(LOG_BYTES, requestedBytes());
    }

    @Test
    void partitionsWithoutRoomForStreamsRequestEachByteOnce() throws Exception {
        for (int batchBytes : List.of(LARGE_BATCH, 400_000, SMALL_BATCH)) {
            service.fetches.clear();
            keepAtMost(16 * MIB);
            int fetches = consume(8, batchBytes);
            assertEquals(8L * LOG_BYTES, requestedBytes());
            assertTrue(service.fetches.size() <= fetches + 8, service.fetches.size() + " requests for " + fetches + " fetches");
        }
    }

    @Test
    void mostPartitionsKeepTheirBytesWhenNotAllFit() throws Exception {
        consume(16, LARGE_BATCH);
        assertTrue(requestedBytes() <= 1.3 * 16 * LOG_BYTES, requestedBytes() + " bytes");
    }

    @Test
    void aScanInSmallStepsTakesFewRequestsWithoutAnyMemory() throws Exception {
        keepAtMost(0);
        try (InputStream stream = manager.fetchLogSegment(segment(LOG_BYTES), 0)) {
            assertArrayEquals(log, stream.readAllBytes());
        }
        assertEquals(LOG_BYTES, requestedBytes());
        assertTrue(service.fetches.size() <= 8, service.fetches.size() + " requests");
    }

    @Test
    void aResponseThatEndsEarlyIsNotTheEndOfTheSegment() throws Exception {
        try (InputStream stream = manager.fetchLogSegment(segment(2 * LOG_BYTES), LOG_BYTES - 1000)) {
            assertThrows(IOException.class, stream::readAllBytes);
        }
    }

    @Test
    void aBrokenRequestResumesAtItsPosition() throws Exception {
        service.breakAfterPieces = 3;
        fetch(segment(LOG_BYTES), LARGE_BATCH, LARGE_BATCH);
        assertEquals(List.of(0L, 3L * 64 * 1024), service.fetchedFrom.subList(0, 2));
    }

    @Test
    void aLaterRequestThatFailsFailsTheRead() throws Exception {
        try (InputStream stream = manager.fetchLogSegment(segment(LOG_BYTES), 0)) {
            service.failures.add(ScriptedStorage.error(Code.NOT_FOUND, "SEGMENT_NOT_FOUND", null));
            assertThrows(IOException.class, stream::readAllBytes);
        }
    }

    /** Reads partitions in turn to their end; returns the number of fetches. */
    private int consume(int partitions, int batchBytes) throws Exception {
        return consume(Stream.generate(() -> segment(LOG_BYTES)).limit(partitions).toList(), batchBytes);
    }

    private int consume(List<RemoteLogSegmentMetadata> segments, int batchBytes) throws Exception {
        int fetches = 0;
        for (int position = 0; position < LOG_BYTES; position += MIB / batchBytes * batchBytes) {
            for (RemoteLogSegmentMetadata segment : segments) {
                fetch(segment, position, batchBytes);
                fetches++;
            }
        }
        return fetches;
    }

    /** Skips the batch before the wanted one, where the offset index points, and reads one MiB. */
    private void fetch(RemoteLogSegmentMetadata segment, int wanted, int batchBytes) throws Exception {
        int start = Math.max(0, wanted - batchBytes);
        int end = Math.min(LOG_BYTES, wanted + MIB);
        byte[] found = new byte[wanted + MIB - start];
        int count = 0;
        try (InputStream stream = manager.fetchLogSegment(segment, start)) {
            while (start + count <= wanted) {
                count += stream.readNBytes(found, count, HEADER);
                count += stream.readNBytes(found, count, batchBytes - HEADER);
            }
            count += stream.readNBytes(found, count, found.length - count);
        }
        assertTrue(Arrays.equals(log, start, end, found, 0, count), "the bytes from " + start);
    }

    private long requestedBytes() {
        return service.fetches.stream()
                .mapToLong(each -> (each.hasEndPosition() ? each.getEndPosition() + 1 : LOG_BYTES) - each.getStartPosition()).sum();
    }

    private static RemoteLogSegmentMetadata segment(int sizeBytes) {
        return segment(BuiltSegment.partition(), sizeBytes);
    }

    private static RemoteLogSegmentMetadata segment(TopicIdPartition partition, int sizeBytes) {
        var id = new RemoteLogSegmentId(partition, Uuid.randomUuid());
        return new RemoteLogSegmentMetadata(id, 0, 1000, 1, 1, 1, sizeBytes, Map.of(0, 0L));
    }

    private void keepAtMost(int bytes) {
        manager.close();
        manager.configure(Map.of(
                "aquifer.storage.endpoints", service.address(),
                "aquifer.fetch.keep.ms", "600000",
                "aquifer.fetch.keep.bytes", String.valueOf(bytes)));
    }
}
