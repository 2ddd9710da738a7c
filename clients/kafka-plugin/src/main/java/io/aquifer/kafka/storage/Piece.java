package io.aquifer.kafka.storage;

import io.aquifer.kafka.rpc.RpcException;
import java.util.Arrays;
import java.util.zip.CRC32C;

/**
 * A message of a byte stream.
 *
 * @param position of the first byte in the file.
 * @param data the bytes, which must not be modified.
 * @param crc32c their CRC-32C as sent by the service.
 */
record Piece(long position, byte[] data, int crc32c) {

    /** Position after the last byte. */
    long end() {
        return position + data.length;
    }

    /** A copy of the bytes from a position on. */
    Piece from(long start) {
        byte[] rest = Arrays.copyOfRange(data, (int) (start - position), data.length);
        return new Piece(start, rest, crcOf(rest));
    }

    /**
     * Checks that nothing was lost or changed on the way.
     *
     * @throws RpcException the piece does not begin where the one before ended, or does not match its CRC.
     */
    void check(long expectedPosition) throws RpcException {
        if (position != expectedPosition) {
            throw RpcException.damaged("a chunk starts at " + position + " instead of " + expectedPosition);
        }
        if (crcOf(data) != crc32c) {
            throw RpcException.damaged("the chunk at " + position + " does not match its CRC");
        }
    }

    private static int crcOf(byte[] bytes) {
        CRC32C crc = new CRC32C();
        crc.update(bytes);
        return (int) crc.getValue();
    }
}
