# Only what your own Apache Kafka needs: `docker compose -f docker-compose.services.yml up --build`. See docs/install/deployment.md.
# A variable without a value is taken from your shell, and is otherwise unset.
name: aquifer-services

services:
  postgres:
    extends: {file: docker-compose.yml, service: postgres}

  minio:
    extends: {file: docker-compose.yml, service: minio}

  storage:
    extends: {file: docker-compose.yml, service: storage}
    environment:
      AQUIFER_STORAGE_ZONE:
      AQUIFER_STORAGE_TELEMETRY__OTLP_ENDPOINT:

  metadata:
    extends: {file: docker-compose.yml, service: metadata}
    environment:
      AQUIFER_METADATA_ZONE:
      AQUIFER_METADATA_TELEMETRY__OTLP_ENDPOINT:

  console:
    extends: {file: docker-compose.yml, service: console}
    environment:
      AQUIFER_ADMIN_MANAGER:
      AQUIFER_ADMIN_TRACE_VIEWER:
      AQUIFER_ADMIN_TELEMETRY__OTLP_ENDPOINT:
      AQUIFER_ADMIN_BOOTSTRAP:
      AQUIFER_ADMIN_COMMAND_CONFIG: ${AQUIFER_ADMIN_COMMAND_CONFIG:+/etc/aquifer/client.properties}
    volumes:
      - type: bind
        source: ${AQUIFER_ADMIN_COMMAND_CONFIG:-/dev/null}
        target: /etc/aquifer/client.properties
        read_only: true

volumes: {postgres: {}, minio: {}, storage-keys: {}}
