package io.aquifer.kafka.storage;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;

import org.junit.jupiter.api.Test;

/** What a transfer retains between readers. */
class TransferTest {
    @Test
    void aReaderMaySkipForwardAndReadNothing() {
        Transfer transfer = new Transfer(request(0, 20), 0, 10);
        transfer.read(new byte[20], 0, 20);
        transfer.goOnWith(request(20, 120));
        transfer.goTo(110);
        transfer.trim();
        assertEquals(100, transfer.heldBytes());
        byte[] next = new byte[2];
        transfer.read(next, 0, 2);
        assertArrayEquals(new byte[] {110, 111}, next);
    }

    /** A response of one piece, in which each byte is its position. */
    private static Transfer.Request request(int start, int end) {
        byte[] data = new byte[end - start];
        for (int index = 0; index < data.length; index++) {
            data[index] = (byte) (start + index);
        }
        return new Transfer.Request(null, new Piece(start, data, 0), end, 0);
    }
}
