package io.aquifer.kafka.config;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.HashMap;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

class ShownTextTest {
    @ParameterizedTest
    @CsvSource({
        "aquifer.storage.endpoints, alice:Tr0ub4dor@storage:7100",
        "aquifer.storage.endpoints, https://alice:password@Tr0ub4dor@storage:7100",
        "aquifer.telemetry.endpoint, https://alice:Tr0ub4dor@localhost:4317/path",
        "aquifer.tls.key.file, -----BEGIN PRIVATE KEY----- Tr0ub4dor -----END PRIVATE KEY-----",
        "aquifer.tls.key.file, Tr0ub4dor0123456789abcdef0123456789abcdef",
        "aquifer.tls.enable, truessl.key.password=Tr0ub4dor",
    })
    void anErrorNamesThePropertyAndNotTheSecret(String key, String value) {
        Map<String, String> configs = new HashMap<>(Map.of("aquifer.storage.endpoints", "storage:7100"));
        configs.put(key, value);
        String message = assertThrows(SettingsException.class, () -> Settings.parse(Role.STORAGE, configs)).getMessage();
        assertTrue(message.startsWith(key + "="), message);
        assertFalse(message.contains("Tr0ub4dor"), message);
    }

    @Test
    void controlCharactersAreEscaped() {
        assertEquals("a\\u001b[2J\\u000ab", ShownText.of("a\033[2J\nb"));
    }

    @Test
    void ordinaryMessagesAreUnchanged() {
        String message = "aquifer.tls.ca.file=/etc/kafka/secrets/2027/authorities-of-the-cluster cannot be read; use http://host:port";
        assertEquals(message, ShownText.of(message));
    }
}
