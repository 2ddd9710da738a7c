# Strimzi's Kafka image with the plugin. Build context: the root of the repository.
# STRIMZI_IMAGE must match your operator's release and Kafka version; see docs/install/kubernetes.md.
ARG STRIMZI_IMAGE

FROM maven:3.10.3-eclipse-temurin-25 AS plugin
COPY protos /src/protos
COPY clients/kafka-plugin /src/clients/kafka-plugin
RUN mvn -B -q -f /src/clients/kafka-plugin/pom.xml package -DskipTests

FROM ${STRIMZI_IMAGE}
COPY --from=plugin /src/clients/kafka-plugin/target/aquifer-kafka-plugin.jar /opt/aquifer/
USER 1001
