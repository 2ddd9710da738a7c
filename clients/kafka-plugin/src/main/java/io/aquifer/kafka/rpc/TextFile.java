package io.aquifer.kafka.rpc;

import io.aquifer.kafka.config.Property;
import io.aquifer.kafka.config.SettingsException;
import java.io.IOException;
import java.io.InputStream;
import java.nio.ByteBuffer;
import java.nio.charset.CharacterCodingException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;

/** Reads the text files that people edit. They are UTF-8, with or without a byte order mark. */
final class TextFile {
    private static final int MAX_BYTES = 16 << 20;

    private TextFile() {}

    /**
     * The text of the file that a property names, without byte order marks, which joined files have inside too.
     *
     * @throws SettingsException it is too large, or is not UTF-8 text. The message quotes none of it.
     */
    static String read(Property property, Path file) throws IOException {
        String setting = property.key() + "=" + file;
        String notText = setting + " is not UTF-8 text; save the file as UTF-8";
        try (InputStream input = Files.newInputStream(file)) {
            byte[] data = input.readNBytes(MAX_BYTES + 1);
            if (data.length > MAX_BYTES) {
                throw new SettingsException(setting + " is larger than the limit of 16 MiB; specify the right file");
            }
            String text = StandardCharsets.UTF_8.newDecoder().decode(ByteBuffer.wrap(data)).toString();
            // UTF-16 without a byte order mark is valid UTF-8, but has NULs.
            if (text.contains("\0")) {
                throw new SettingsException(notText);
            }
            return text.replace("\ufeff", "");
        } catch (CharacterCodingException error) {
            throw new SettingsException(notText);
        }
    }
}
