# Apache Kafka with the plugin, for the Compose profile `kafka`. Build context: the root of the repository.
FROM maven:3.10.3-eclipse-temurin-25 AS plugin
COPY protos /src/protos
COPY clients/kafka-plugin /src/clients/kafka-plugin
RUN mvn -B -q -f /src/clients/kafka-plugin/pom.xml package -DskipTests

FROM apache/kafka:4.4.0
COPY --from=plugin /src/clients/kafka-plugin/target/aquifer-kafka-plugin.jar /opt/aquifer/
