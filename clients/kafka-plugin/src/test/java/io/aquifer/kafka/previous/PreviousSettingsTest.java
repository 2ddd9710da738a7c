package io.aquifer.kafka.previous;

import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.aquifer.kafka.GrpcRemoteStorageManager;
import java.util.Map;
import org.apache.kafka.common.config.ConfigException;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** A broker must not start without the previous manager that it was given. */
class PreviousSettingsTest {
    @ParameterizedTest
    @CsvSource({
        "class.name, no.such.Manager, ClassNotFoundException",
        "class.name, java.lang.String, ClassCastException",
        "class.name, io.aquifer.kafka.GrpcRemoteStorageManager, aquifer.storage.endpoints",
        "class.path, previous.jar, is missing",
        "config.dir, segments, is missing",
    })
    void invalidSettingsAreRejected(String key, String value, String cause) {
        Map<String, String> configs = Map.of("aquifer.storage.endpoints", "127.0.0.1:1", "aquifer.previous." + key, value);
        String message = assertThrows(ConfigException.class, () -> new GrpcRemoteStorageManager().configure(configs)).getMessage();
        assertTrue(message.startsWith("aquifer.previous.class.name") && message.contains(cause), message);
    }
}
