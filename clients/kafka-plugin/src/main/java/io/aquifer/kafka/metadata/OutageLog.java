package io.aquifer.kafka.metadata;

import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Logs an endpoint's outage and recovery once each, however many watches notice. */
final class OutageLog {
    private static final Logger LOG = LoggerFactory.getLogger(OutageLog.class);

    private final Set<String> down = ConcurrentHashMap.newKeySet();

    void failed(String endpoint, String reason) {
        if (down.add(endpoint)) {
            LOG.warn("The metadata service at {} is unavailable; queries use cached metadata and new partitions wait: {}",
                    endpoint, reason);
        }
    }

    void answered(String endpoint) {
        if (!down.isEmpty() && down.remove(endpoint)) {
            LOG.info("The metadata service at {} is available again", endpoint);
        }
    }
}
