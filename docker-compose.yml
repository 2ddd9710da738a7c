# The whole suite from images: `docker compose up --build`. What runs where, and how to talk to it: deploy/docker/README.md.
# Every password is a default for this machine alone; set AQUIFER_POSTGRES_PASSWORD, AQUIFER_S3_ACCESS_KEY, AQUIFER_S3_SECRET_KEY
# and AQUIFER_GRAFANA_PASSWORD anywhere else. Ports are published on AQUIFER_BIND (127.0.0.1).
# The aquifer/* images are not published. `pull_policy: never` makes Compose build them instead of asking Docker Hub.
name: aquifer

# The containers' network is private while every port is published on loopback. With another address, the statement is yours to make.
x-private: &private >-
  ${AQUIFER_PRIVATE_NETWORK:-${AQUIFER_BIND:+AQUIFER_BIND publishes ports without a login. If you trust every host that can reach them, set AQUIFER_PRIVATE_NETWORK=}${AQUIFER_SERVICES_BIND:+AQUIFER_SERVICES_BIND publishes ports without a login. If you trust every host that can reach them, set AQUIFER_PRIVATE_NETWORK=}true}

x-process: &process
  restart: unless-stopped
  # Compose refuses any text but true or false here, and prints it, before it changes a container.
  init: *private
  # Longer than draining and sending the last telemetry takes.
  stop_grace_period: 45s
  logging:
    driver: json-file
    options: {max-size: 20m, max-file: "5"}

# Often until a container is healthy, then rarely: each check starts a process.
x-health: &health
  start_period: 2m
  start_interval: 2s
  interval: 30s
  timeout: 5s
  retries: 3

# With SELinux, containers may read a file of the checkout only if its mount has `z`.
x-broker-properties: &broker-properties ./deploy/docker/server.properties:/etc/aquifer/server.properties:ro,z

x-broker: &broker
  <<: *process
  image: aquifer/broker:${AQUIFER_VERSION:-dev}
  # Only broker-1 builds the image: concurrent exports of one tag can fail.
  pull_policy: never
  environment:
    AQUIFER_PRIVATE_NETWORK: *private
  healthcheck:
    <<: *health
    test: [CMD, aquifer-ready]
  # The manager, the coordinator and the store may start later: local traffic does not wait for them.
  depends_on:
    metadata:
      condition: service_healthy

services:
  postgres: &postgres
    <<: *process
    # Another Debian has another C library, whose collation may not match the indexes in the volume.
    image: postgres:18.6-bookworm
    environment:
      POSTGRES_USER: aquifer
      POSTGRES_DB: aquifer
      POSTGRES_PASSWORD: ${AQUIFER_POSTGRES_PASSWORD:-aquifer-local}
    volumes:
      - postgres:/var/lib/postgresql
    ports:
      - "${AQUIFER_BIND:-127.0.0.1}:7600:5432"
    healthcheck:
      <<: *health
      test: [CMD, pg_isready, --host=127.0.0.1, --username=aquifer, --dbname=aquifer]

  minio:
    <<: *process
    # Silo is a maintained fork of MinIO, which no longer publishes images.
    image: ${AQUIFER_MINIO_IMAGE:-pgsty/silo:RELEASE.2026-11-12T00-00-00Z}
    command: [server, /data, --console-address, ":9001"]
    environment:
      MINIO_ROOT_USER: ${AQUIFER_S3_ACCESS_KEY:-aquifer}
      MINIO_ROOT_PASSWORD: ${AQUIFER_S3_SECRET_KEY:-aquifer-local}
    volumes:
      - minio:/data
    ports:
      - "${AQUIFER_BIND:-127.0.0.1}:7500:9000"
      - "${AQUIFER_BIND:-127.0.0.1}:7501:9001"
    healthcheck:
      <<: *health
      test: [CMD, mc, ready, local]

  storage:
    <<: *process
    image: aquifer/storage:${AQUIFER_VERSION:-dev}
    pull_policy: never
    build:
      context: .
      target: storage
    environment:
      AQUIFER_STORAGE_GRPC__LISTEN: 0.0.0.0:7100
      AQUIFER_PRIVATE_NETWORK: *private
      AQUIFER_STORAGE_METADATA__ENDPOINTS: metadata:7200
      AQUIFER_STORAGE_S3__ENDPOINT: http://minio:9000
      AQUIFER_STORAGE_S3__BUCKET: ${AQUIFER_S3_BUCKET:-aquifer}
      AQUIFER_STORAGE_S3__ACCESS_KEY: ${AQUIFER_S3_ACCESS_KEY:-aquifer}
      AQUIFER_STORAGE_S3__SECRET_KEY: ${AQUIFER_S3_SECRET_KEY:-aquifer-local}
      AQUIFER_STORAGE_TELEMETRY__OTLP_ENDPOINT: http://otel-collector:4317
      AQUIFER_STORAGE_ENCRYPTION__LOGIN_KEY_FILE: /var/lib/aquifer/keys/login.key
      AQUIFER_STORAGE_LOG__FORMAT: json
    volumes:
      - storage-keys:/var/lib/aquifer/keys
    ports:
      - "${AQUIFER_SERVICES_BIND:-${AQUIFER_BIND:-127.0.0.1}}:7100:7100"
    healthcheck:
      <<: *health
      test: [CMD, aquifer-ready]
    depends_on:
      minio:
        condition: service_healthy

  metadata:
    <<: *process
    image: aquifer/metadata:${AQUIFER_VERSION:-dev}
    pull_policy: never
    build:
      context: .
      target: metadata
    environment:
      AQUIFER_METADATA_GRPC__LISTEN: 0.0.0.0:7200
      AQUIFER_PRIVATE_NETWORK: *private
      AQUIFER_METADATA_DATABASE__DSN: postgresql://aquifer@postgres:5432/aquifer?sslmode=disable
      # Not in the address, where `@` or `/` in a password would mean something else.
      PGPASSWORD: ${AQUIFER_POSTGRES_PASSWORD:-aquifer-local}
      AQUIFER_METADATA_TELEMETRY__OTLP_ENDPOINT: http://otel-collector:4317
      AQUIFER_METADATA_LOG__FORMAT: json
    ports:
      - "${AQUIFER_SERVICES_BIND:-${AQUIFER_BIND:-127.0.0.1}}:7200:7200"
    healthcheck:
      <<: *health
      test: [CMD, aquifer-ready]
    depends_on:
      postgres:
        condition: service_healthy

  manager:
    <<: *process
    image: aquifer/manager:${AQUIFER_VERSION:-dev}
    pull_policy: never
    build:
      context: .
      target: manager
    environment:
      AQUIFER_MANAGER_GRPC__LISTEN: 0.0.0.0:7300
      AQUIFER_PRIVATE_NETWORK: *private
      AQUIFER_MANAGER_STORAGE__ENDPOINTS: storage:7100
      AQUIFER_MANAGER_METADATA__ENDPOINTS: metadata:7200
      AQUIFER_MANAGER_DATA_DIR: /var/lib/aquifer/data
      AQUIFER_MANAGER_DELETION_FAILURE_BOOTSTRAP_SERVERS: broker-1:19092,broker-2:19092,broker-3:19092
      AQUIFER_MANAGER_TELEMETRY__OTLP_ENDPOINT: http://otel-collector:4317
      AQUIFER_MANAGER_LOG__FORMAT: json
    volumes:
      - manager:/var/lib/aquifer/data
    ports:
      - "${AQUIFER_BIND:-127.0.0.1}:7300:7300"
    healthcheck:
      <<: *health
      test: [CMD, aquifer-ready]
    depends_on:
      storage:
        condition: service_healthy
      metadata:
        condition: service_healthy

  coordinator:
    <<: *process
    image: aquifer/coordinator:${AQUIFER_VERSION:-dev}
    pull_policy: never
    build:
      context: .
      target: coordinator
    # Each advertises its container's host name, and publishes no port, which they could not share.
    deploy:
      replicas: ${AQUIFER_COORDINATORS:-1}
    environment:
      AQUIFER_COORDINATOR_GRPC__LISTEN: 0.0.0.0:7800
      AQUIFER_PRIVATE_NETWORK: *private
      AQUIFER_COORDINATOR_STORAGE__ENDPOINTS: storage:7100
      AQUIFER_COORDINATOR_METADATA__ENDPOINTS: metadata:7200
      AQUIFER_COORDINATOR_TELEMETRY__OTLP_ENDPOINT: http://otel-collector:4317
      AQUIFER_COORDINATOR_LOG__FORMAT: json
    healthcheck:
      <<: *health
      test: [CMD, aquifer-ready]
    depends_on:
      storage:
        condition: service_healthy
      metadata:
        condition: service_healthy

  broker-1:
    <<: *broker
    build:
      context: .
      target: broker
    command:
      - /etc/aquifer/server.properties
      - --override=node.id=1
      - --override=advertised.listeners=INTERNAL://broker-1:19092,REPLICATION://broker-1:19093,EXTERNAL://${AQUIFER_HOST:-localhost}:9092
      - --override=aquifer.broker.log.service.advertised=broker-1:7400
    volumes:
      - broker-1:/var/lib/aquifer/data
      - *broker-properties
    ports:
      - "${AQUIFER_BIND:-127.0.0.1}:9092:9092"

  broker-2:
    <<: *broker
    command:
      - /etc/aquifer/server.properties
      - --override=node.id=2
      - --override=advertised.listeners=INTERNAL://broker-2:19092,REPLICATION://broker-2:19093,EXTERNAL://${AQUIFER_HOST:-localhost}:9093
      - --override=aquifer.broker.log.service.advertised=broker-2:7400
    volumes:
      - broker-2:/var/lib/aquifer/data
      - *broker-properties
    ports:
      - "${AQUIFER_BIND:-127.0.0.1}:9093:9092"

  broker-3:
    <<: *broker
    command:
      - /etc/aquifer/server.properties
      - --override=node.id=3
      - --override=advertised.listeners=INTERNAL://broker-3:19092,REPLICATION://broker-3:19093,EXTERNAL://${AQUIFER_HOST:-localhost}:9094
      - --override=aquifer.broker.log.service.advertised=broker-3:7400
    volumes:
      - broker-3:/var/lib/aquifer/data
      - *broker-properties
    ports:
      - "${AQUIFER_BIND:-127.0.0.1}:9094:9092"

  # `docker compose --profile stateless up --build --wait`: four stateless brokers in one container (docs/use/stateless-brokers.md).
  stateless:
    <<: *broker
    profiles: [stateless]
    command:
      - /etc/aquifer/server.properties
      - --workers=4
      - --override=broker.stateless=true
      - --override=listeners=INTERNAL://:19092,REPLICATION://:19192,EXTERNAL://:9392
      - --override=advertised.listeners=INTERNAL://stateless:19092,REPLICATION://stateless:19192,EXTERNAL://${AQUIFER_HOST:-localhost}:9392
      - --override=aquifer.broker.log.service.advertised=stateless:7400
    volumes:
      - stateless:/var/lib/aquifer/data
      - *broker-properties
    # One port for each worker.
    ports:
      - "${AQUIFER_BIND:-127.0.0.1}:9392-9395:9392-9395"
    # Until a broker with a disk has registered, new topics would be coordinated.
    depends_on:
      broker-1:
        condition: service_healthy

  # `docker compose --profile kafka up --build --wait kafka storage metadata`: Apache Kafka on the same services (deploy/kafka/README.md).
  kafka:
    <<: *process
    image: aquifer/kafka:${AQUIFER_VERSION:-dev}
    pull_policy: never
    profiles: [kafka]
    build:
      context: .
      dockerfile: deploy/docker/kafka.Dockerfile
    command:
      - bash
      - -c
      - >-
        cd /opt/kafka/bin && ./kafka-storage.sh format --ignore-formatted --standalone
        --cluster-id 5L6g3nShT-eMCtK--X86sw --config /etc/aquifer/server.properties &&
        exec ./kafka-server-start.sh /etc/aquifer/server.properties
        --override listeners=PLAINTEXT://:9192,CONTROLLER://:9193
        --override advertised.listeners=PLAINTEXT://$${AQUIFER_HOST}:9192,CONTROLLER://localhost:9193
        --override rsm.config.aquifer.storage.endpoints=storage:7100
        --override rlmm.config.aquifer.metadata.endpoints=metadata:7200
    environment:
      AQUIFER_HOST: ${AQUIFER_HOST:-localhost}
    volumes:
      - kafka:/var/lib/kafka/data
      - ./deploy/kafka/server.properties:/etc/aquifer/server.properties:ro,z
    ports:
      - "${AQUIFER_BIND:-127.0.0.1}:9192:9192"
    healthcheck:
      <<: *health
      test: [CMD, nc, -z, 127.0.0.1, "9192"]

  # `docker compose --profile replica up --build --wait`: a read replica of the brokers, or of Apache Kafka (docs/use/read-replicas.md).
  replica-1:
    <<: *broker
    profiles: [replica]
    command:
      - /etc/aquifer/server.properties
      - --read-replica-of=${AQUIFER_REPLICA_OF:-auto}
      - --topics=${AQUIFER_REPLICA_TOPICS:-.*}
      - --override=aquifer.metadata.endpoints=replica-metadata:7200
      - --override=auto.create.topics.enable=false
      - --override=min.insync.replicas=1
      - --override=advertised.listeners=INTERNAL://replica-1:19092,REPLICATION://replica-1:19093,EXTERNAL://${AQUIFER_HOST:-localhost}:9292
      - --override=aquifer.broker.log.service.advertised=replica-1:7400
    volumes:
      - replica-1:/var/lib/aquifer/data
      - *broker-properties
    ports:
      - "${AQUIFER_BIND:-127.0.0.1}:9292:9092"
    depends_on:
      replica-metadata:
        condition: service_healthy
      manager:
        condition: service_healthy

  # Has the replica's brokers, groups, users and ACLs.
  replica-metadata:
    <<: *process
    image: aquifer/metadata:${AQUIFER_VERSION:-dev}
    pull_policy: never
    profiles: [replica]
    environment:
      AQUIFER_METADATA_GRPC__LISTEN: 0.0.0.0:7200
      AQUIFER_PRIVATE_NETWORK: *private
      AQUIFER_METADATA_DATABASE__DSN: postgresql://aquifer@replica-postgres:5432/aquifer?sslmode=disable
      OTEL_SERVICE_NAME: aquifer-replica-metadata
      PGPASSWORD: ${AQUIFER_POSTGRES_PASSWORD:-aquifer-local}
      AQUIFER_METADATA_TELEMETRY__OTLP_ENDPOINT: http://otel-collector:4317
      AQUIFER_METADATA_LOG__FORMAT: json
    ports:
      - "${AQUIFER_BIND:-127.0.0.1}:7250:7200"
    healthcheck:
      <<: *health
      test: [CMD, aquifer-ready]
    depends_on:
      replica-postgres:
        condition: service_healthy

  replica-postgres:
    <<: *postgres
    profiles: [replica]
    volumes:
      - replica-postgres:/var/lib/postgresql
    ports: []

  # It waits for nothing, because it is most useful while a service is down.
  console:
    <<: *process
    image: aquifer/console:${AQUIFER_VERSION:-dev}
    pull_policy: never
    build:
      context: .
      target: admin
      # `up --build` leaves out `admin`, which would otherwise keep its old image after an upgrade.
      tags: ["aquifer/admin:${AQUIFER_VERSION:-dev}"]
    command: [console]
    environment:
      AQUIFER_ADMIN_METADATA: metadata:7200
      AQUIFER_ADMIN_MANAGER: manager:7300
      AQUIFER_ADMIN_STORAGE: storage:7100
      AQUIFER_ADMIN_LISTEN: 0.0.0.0:7900
      AQUIFER_PRIVATE_NETWORK: *private
      AQUIFER_ADMIN_ALLOW_HOST: console,${AQUIFER_HOST:-localhost}
      AQUIFER_ADMIN_TRACE_VIEWER: http://${AQUIFER_HOST:-localhost}:16686/trace/{trace_id}
      AQUIFER_ADMIN_TELEMETRY__OTLP_ENDPOINT: http://otel-collector:4317
    ports:
      - "${AQUIFER_BIND:-127.0.0.1}:7900:7900"
    healthcheck:
      <<: *health
      test: [CMD, aquifer-ready, "127.0.0.1:7900"]

  # `docker compose run --rm admin status`
  admin:
    image: aquifer/admin:${AQUIFER_VERSION:-dev}
    pull_policy: never
    profiles: [tools]
    build:
      context: .
      target: admin
    environment:
      AQUIFER_ADMIN_METADATA: metadata:7200
      AQUIFER_ADMIN_MANAGER: manager:7300
      AQUIFER_ADMIN_STORAGE: storage:7100

  otel-collector:
    <<: *process
    image: aquifer/otel-collector:0.139.0
    pull_policy: never
    mem_limit: 512m
    build:
      context: deploy/docker
      dockerfile: otel-collector.Dockerfile
    volumes:
      - ./deploy/otel-collector/config.yaml:/etc/otel-collector/config.yaml:ro,z
    ports:
      - "${AQUIFER_BIND:-127.0.0.1}:4317:4317"
    healthcheck:
      <<: *health
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:13133/"]

  jaeger:
    <<: *process
    image: jaegertracing/jaeger:2.11.0
    mem_limit: 1024m
    ports:
      - "${AQUIFER_BIND:-127.0.0.1}:16686:16686"
    healthcheck:
      <<: *health
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:16686/"]

  prometheus:
    <<: *process
    image: prom/prometheus:v3.7.3
    mem_limit: 1024m
    volumes:
      - ./deploy/prometheus:/etc/prometheus:ro,z
      - prometheus:/prometheus
    ports:
      - "${AQUIFER_BIND:-127.0.0.1}:9090:9090"
    healthcheck:
      <<: *health
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:9090/-/healthy"]

  grafana:
    <<: *process
    image: grafana/grafana:12.2.1
    mem_limit: 512m
    environment:
      GF_SECURITY_ADMIN_PASSWORD: ${AQUIFER_GRAFANA_PASSWORD:-aquifer-local}
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /var/lib/grafana/dashboards/aquifer.json
    volumes:
      - ./deploy/grafana/provisioning:/etc/grafana/provisioning:ro,z
      - ./deploy/grafana/dashboards:/var/lib/grafana/dashboards:ro,z
    ports:
      - "${AQUIFER_BIND:-127.0.0.1}:3000:3000"
    healthcheck:
      <<: *health
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:3000/api/health"]
    depends_on:
      prometheus:
        condition: service_healthy
      jaeger:
        condition: service_healthy

volumes: {postgres: {}, minio: {}, storage-keys: {}, manager: {}, broker-1: {}, broker-2: {}, broker-3: {}, stateless: {}, kafka: {}, replica-1: {}, replica-postgres: {}, prometheus: {}}
