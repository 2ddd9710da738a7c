package io.aquifer.kafka.background;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class SpoolTest {
    @TempDir
    Path first;
    @TempDir
    Path second;

    @Test
    void anEntryOutlivesAProcessThatNeverSynced() {
        Spool spool = new Spool("work", List.of(first));
        spool.add("a 1");
        spool.add("b 2");
        spool.add("a 1");
        assertEquals(List.of("a 1", "b 2"), new Spool("work", List.of(first)).entries());
    }

    @Test
    void theFileGoesWithTheLastEntry() {
        Spool spool = new Spool("work", List.of(first));
        spool.add("a");
        spool.add("b");
        spool.remove("a");
        spool.sync();
        assertEquals(List.of("b"), new Spool("work", List.of(first)).entries());
        spool.remove("b");
        spool.sync();
        assertFalse(Files.exists(first.resolve("work")));
    }

    @Test
    void aDamagedLineCostsOnlyItself() throws IOException {
        new Spool("work", List.of(first)).add("topic 12");
        Path file = first.resolve("work");
        String whole = Files.readString(file);
        for (String damaged : List.of(whole.substring(0, whole.length() - 1), whole.replace("12", "13"), "\0\0\0")) {
            Files.writeString(file, damaged);
            new Spool("work", List.of(first)).add("next");
            assertEquals(List.of("next"), new Spool("work", List.of(first)).entries());
        }
    }

    @Test
    void entriesAreFoundAfterTheDirectoriesChangePlaces() {
        new Spool("work", List.of(first, second)).add("a");
        Spool swapped = new Spool("work", List.of(second, first));
        swapped.sync();
        assertEquals(List.of("a"), new Spool("work", List.of(second)).entries());
        assertFalse(Files.exists(first.resolve("work")));
    }

    @Test
    void aFailedDirectoryIsPassedOver() {
        Spool spool = new Spool("work", List.of(first.resolve("gone"), second));
        spool.add("a");
        spool.sync();
        assertEquals(List.of("a"), new Spool("work", List.of(second)).entries());
    }
}
