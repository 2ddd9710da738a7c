package io.aquifer.kafka.contract;

import static io.aquifer.kafka.support.Eventually.eventually;

import io.aquifer.kafka.config.Role;
import io.aquifer.kafka.config.Settings;
import io.aquifer.kafka.rpc.Endpoint;
import io.aquifer.kafka.rpc.Endpoints;
import io.aquifer.kafka.support.RequiresServices;
import io.aquifer.kafka.support.Services;
import java.util.Map;
import org.junit.jupiter.api.Test;

/** The plugin's probes against the health service of the real servers. */
@RequiresServices
class HealthContractTest {
    @Test
    void bothServicesAreSeenToServe() throws Exception {
        String both = System.getenv(Services.STORAGE) + "," + System.getenv(Services.METADATA);
        try (Endpoints endpoints = Endpoints.open(Settings.parse(Role.STORAGE, Map.of("aquifer.storage.endpoints", both)))) {
            endpoints.startProbing("");
            eventually("both serve", () -> endpoints.all().stream().allMatch(Endpoint::isServing));
        }
    }
}
