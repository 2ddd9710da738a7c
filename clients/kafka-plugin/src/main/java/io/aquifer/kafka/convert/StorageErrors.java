package io.aquifer.kafka.convert;

import io.aquifer.kafka.rpc.RpcException;
import org.apache.kafka.server.log.remote.storage.RemoteResourceNotFoundException;
import org.apache.kafka.server.log.remote.storage.RemoteStorageException;

/**
 * The exceptions that Kafka's interfaces allow: {@code RemoteStorageException} and {@code
 * RemoteResourceNotFoundException}.
 */
public final class StorageErrors {
    private StorageErrors() {
    }

    /**
     * Turns any failure into one of the two.
     *
     * @param what the operation and its subject, for the message.
     */
    public static RemoteStorageException of(String what, Throwable failure) {
        if (failure instanceof RemoteStorageException known) {
            return known;
        }
        String text = what + " failed: " + failure.getMessage();
        if (failure instanceof RpcException rpc && rpc.isNotFound()) {
            return new RemoteResourceNotFoundException(text, failure);
        }
        return new RemoteStorageException(text, failure);
    }
}
