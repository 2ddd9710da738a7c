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
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class BearerTokenTest {
    private static final String TOKEN = "0123456789+abcdef/";

    @TempDir
    Path folder;

    @Test
    void readsUtf8WithAByteOrderMark() throws Exception {
        Path file = Files.writeString(folder.resolve("token"), "\ufeff# \u00e9quipe\r\n\ufeff " + TOKEN + " # new\r\n");
        assertEquals(TOKEN, new BearerToken(file, Duration.ZERO).current());
    }

    @Test
    void refusesOtherEncodings() throws Exception {
        Map<String, String> comments = Map.of("UTF-16", "", "UTF-16LE", "", "UTF-16BE", "", "ISO-8859-1", " # \u00e9quipe");
        for (String charset : comments.keySet()) {
            Path file = Files.writeString(folder.resolve(charset), TOKEN + comments.get(charset), Charset.forName(charset));
            assertEquals(
                    "aquifer.token.file=" + file + " is not UTF-8 text; save the file as UTF-8",
                    assertThrows(SettingsException.class, () -> new BearerToken(file, Duration.ZERO)).getMessage());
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
