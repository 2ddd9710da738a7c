package io.aquifer.kafka.rpc;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.aquifer.kafka.config.Role;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.config.SettingsException;
import java.nio.charset.Charset;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class BearerTokenTest {
    private static final String TOKEN = "0123456789+abcdef/";

    @TempDir
    Path folder;

    @Test
    void readsFilesFromAnyEditor() throws Exception {
        for (String charset : List.of("UTF-8", "UTF-16LE", "UTF-16BE")) {
            Path file = Files.writeString(folder.resolve(charset), "\ufeff# broker\r\n " + TOKEN + " # new\r\n", Charset.forName(charset));
            assertEquals(TOKEN, new BearerToken(file, Duration.ZERO).current());
        }
    }

    @Test
    void reloadsOnlyAValidToken() throws Exception {
        Path file = Files.writeString(folder.resolve("token"), TOKEN);
        BearerToken token = new BearerToken(file, Duration.ZERO);
        Files.writeString(file, "Bearer " + TOKEN);
        assertEquals(TOKEN, token.current());
        assertFalse(assertThrows(SettingsException.class, () -> new BearerToken(file, Duration.ZERO)).getMessage().contains(TOKEN));
        Files.writeString(file, TOKEN + "2");
        assertEquals(TOKEN + "2", token.current());
    }

    @Test
    void requiresTls() {
        Map<String, String> configs = Map.of("aquifer.storage.endpoints", "localhost:1", "aquifer.token.file", "token");
        assertTrue(assertThrows(SettingsException.class, () -> Settings.parse(Role.STORAGE, configs)).getMessage().contains("requires TLS"));
    }
}
