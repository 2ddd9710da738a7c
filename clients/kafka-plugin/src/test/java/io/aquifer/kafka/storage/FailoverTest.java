package io.aquifer.kafka.storage;

import static io.aquifer.kafka.support.Eventually.eventually;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import aquifer.metadata.v1.KafkaClusterServiceOuterClass.KafkaBrokerReport;
import io.aquifer.kafka.config.Role;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.support.BuiltSegment;
import io.aquifer.kafka.support.CuttingProxy;
import io.aquifer.kafka.support.ScriptedStorage;
import io.grpc.Status.Code;
import java.io.InputStream;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Random;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledOnOs;
import org.junit.jupiter.api.condition.OS;
import org.junit.jupiter.api.io.TempDir;

/** Replicas that fail without closing their connections. Every time-out is an hour, so only the probes can rescue a call. */
@Timeout(120)
class FailoverTest {
    private static final String HOUR_MS = "3600000";

    @TempDir
    Path folder;

    private final byte[] log = new byte[8 << 20];
    private ScriptedStorage near;
    private ScriptedStorage far;
    private CuttingProxy path;
    private BuiltSegment segment;
    private SegmentStore store;

    @BeforeEach
    void start() throws Exception {
        new Random(1).nextBytes(log);
        near = new ScriptedStorage(log);
        far = new ScriptedStorage(log);
        near.health.zone = "zürich-a";
        far.health.zone = "zürich-b";
        path = new CuttingProxy(near.address());
        segment = BuiltSegment.of(folder, 10);
    }

    @AfterEach
    void stop() throws Exception {
        store.close();
        path.close();
        near.close();
        far.close();
    }

    @Test
    void callsLeaveTheZoneOnlyForAnUnavailableStore() throws Exception {
        connectToBoth();
        near.failures.add(ScriptedStorage.error(Code.RESOURCE_EXHAUSTED, "COPY_QUOTA", 1L));
        for (int round = 0; round < 20; round++) {
            segment = BuiltSegment.of(folder, 10);
            copy();
        }
        near.failures.add(ScriptedStorage.error(Code.ABORTED, "CONCURRENT_UPDATE", null));
        assertThrows(RemoteStorageException.class, this::copy);
        assertEquals(List.of(), far.calls);
        near.failures.add(ScriptedStorage.error(Code.UNAVAILABLE, "OBJECT_STORE_UNAVAILABLE", null));
        copy();
        assertEquals(List.of("copy"), far.calls);
    }

    @Test
    void everyKindOfCallLeavesASilentReplicaAndReturnsAfterAProbe() throws Exception {
        segment = BuiltSegment.of(folder, 16_000);
        connectToBoth();
        try (InputStream read = store.fetch(segment.metadata(), 0, log.length - 1L)) {
            path.freeze();
            Future<?> copy = inBackground(this::copy);
            Future<?> deletion = inBackground(this::delete);
            assertArrayEquals(log, read.readAllBytes());
            copy.get();
            deletion.get();
        }
        assertEquals(List.of("copy", "delete"), far.calls.stream().sorted().toList());
        path.mend();
        eventually("reads are back in the zone", () -> {
            store.fetch(segment.metadata(), 0, 9L).close();
            store.delete(segment.metadata());
            return near.fetches.size() > 1;
        });
    }

    @Test
    void aCopyLeavesAReplicaThatHasLostItsStoreAndNoRetryGoesThere() throws Exception {
        connectToBoth();
        near.silent = true;
        Future<?> copy = inBackground(this::copy);
        near.arrived.await();
        near.health.trouble = "object store";
        copy.get();
        far.failures.add(ScriptedStorage.error(Code.UNAVAILABLE, "OBJECT_STORE_UNAVAILABLE", null));
        delete();
        assertEquals(List.of("copy"), near.calls);
        assertEquals(List.of("copy", "delete", "delete"), far.calls);
    }

    @Test
    void callsStayWhenWritesAreOverdueOnOneReplicaAfterTheOther() throws Exception {
        connectToBoth();
        far.health.trouble = "object store writes";
        far.health.awaitProbe();
        far.health.trouble = "";
        try (InputStream read = store.fetch(segment.metadata(), 0, null)) {
            near.health.trouble = "object store writes";
            far.health.awaitProbe();
            near.health.awaitProbe();
            assertArrayEquals(log, read.readAllBytes());
        }
        assertEquals(List.of(), far.fetches);
    }

    @Test
    void aDrainingReplicaFinishesItsReadAndGetsNoNewCall() throws Exception {
        connect(near.address() + "," + far.address());
        try (InputStream read = store.fetch(segment.metadata(), 0, null)) {
            near.health.draining = true;
            near.health.awaitProbe();
            delete();
            near.drain();
            far.health.awaitProbe();
            assertArrayEquals(log, read.readAllBytes());
        }
        assertEquals(List.of("delete"), far.calls);
        assertEquals(List.of(), far.fetches);
    }

    @Test
    void aForgottenConnectionToTheSoleReplicaIsReplaced() throws Exception {
        connect(path.address());
        path.forget();
        copy();
        assertEquals(List.of("copy"), near.calls);
    }

    @Test
    void aBusySoleReplicaIsReportedButKeepsItsRead() throws Exception {
        connect(path.address());
        try (InputStream read = store.fetch(segment.metadata(), 0, null)) {
            path.freeze();
            eventually("it is reported", () -> KafkaBrokerReport.parseFrom(store.network()).getUnreachableCount() == 1);
            path.mend();
            eventually("it is no longer reported", () -> KafkaBrokerReport.parseFrom(store.network()).getUnreachableCount() == 0);
            assertArrayEquals(log, read.readAllBytes());
        }
        assertEquals(List.of(0L), near.fetchedFrom);
    }

    @Test
    void aReadOverANarrowLinkStaysWhileItsReaderPauses() throws Exception {
        connectToBoth();
        path.narrow();
        try (InputStream read = store.fetch(segment.metadata(), 0, null)) {
            awaitChecksOfTheOther(7);
            path.mend();
            assertArrayEquals(log, read.readAllBytes());
        }
        assertEquals(List.of(), far.fetches);
        assertEquals(List.of(0L), near.fetchedFrom);
    }

    @Test
    @EnabledOnOs(OS.LINUX)
    void aCopyOverANarrowLinkStays() throws Exception {
        segment = BuiltSegment.of(folder, 16_000);
        connectToBoth();
        path.narrow();
        Future<?> copy = inBackground(this::copy);
        awaitChecksOfTheOther(7);
        path.mend();
        copy.get();
        assertEquals(List.of(), far.calls);
        assertEquals(List.of("copy"), near.calls);
    }

    private void awaitChecksOfTheOther(int count) throws Exception {
        int checks = far.health.checks.get();
        eventually("the other one has been probed", () -> far.health.checks.get() >= checks + count);
    }

    private void connectToBoth() throws Exception {
        connect(path.address() + "," + far.address());
        eventually("the other one has been probed", () -> far.health.checks.get() > 1);
    }

    private void connect(String endpoints) throws Exception {
        store = new SegmentStore(Settings.parse(Role.STORAGE, Map.of(
                "broker.id", UUID.randomUUID(), "aquifer.storage.endpoints", endpoints, "aquifer.zone", "zürich-a",
                "aquifer.keepalive.ms", HOUR_MS, "aquifer.stall.ms", HOUR_MS, "aquifer.deadline.ms", HOUR_MS)), Optional.empty());
        eventually("the zone's replica has been probed", () -> near.health.checks.get() > 1);
    }

    private Object copy() throws RemoteStorageException {
        return store.copy(segment.metadata(), segment.data());
    }

    private Void delete() throws RemoteStorageException {
        store.delete(segment.metadata());
        return null;
    }

    private static <T> Future<T> inBackground(Callable<T> call) {
        FutureTask<T> task = new FutureTask<>(call);
        new Thread(task, "caller").start();
        return task;
    }
}
