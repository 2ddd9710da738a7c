# Apache Kafka under Strimzi, tiering to the Helm release `aquifer` in the namespace `aquifer`. See docs/install/kubernetes.md.
apiVersion: kafka.strimzi.io/v1
kind: Kafka
metadata:
  name: tiered
spec:
  kafka:
    # Built from the Dockerfile in this folder.
    image: example.com/aquifer/strimzi-kafka:0.8.0
    listeners:
      - {name: tls, port: 9093, type: internal, tls: true, authentication: {type: scram-sha-512}}
    # Not `tieredStorage`: that field always selects Kafka's topic-based metadata manager.
    config:
      default.replication.factor: 3
      min.insync.replicas: 2
      remote.log.storage.system.enable: "true"
      remote.log.storage.manager.class.name: io.aquifer.kafka.GrpcRemoteStorageManager
      remote.log.storage.manager.class.path: /opt/aquifer/aquifer-kafka-plugin.jar
      rsm.config.aquifer.storage.endpoints: aquifer-storage.aquifer.svc.cluster.local:7100
      rsm.config.aquifer.tls.ca.file: /mnt/aquifer/ca.crt
      rsm.config.aquifer.token.file: /mnt/aquifer/broker.token
      remote.log.metadata.manager.class.name: io.aquifer.kafka.GrpcRemoteLogMetadataManager
      remote.log.metadata.manager.class.path: /opt/aquifer/aquifer-kafka-plugin.jar
      rlmm.config.aquifer.metadata.endpoints: aquifer-metadata.aquifer.svc.cluster.local:7200
      rlmm.config.aquifer.tls.ca.file: /mnt/aquifer/ca.crt
      rlmm.config.aquifer.token.file: /mnt/aquifer/broker.token
      remote.log.reader.max.pending.tasks: "1000"
      remote.log.reader.threads: "32"
      remote.fetch.max.wait.ms: "2000"
      socket.send.buffer.bytes: "-1"
    template:
      pod:
        volumes: [{name: aquifer, secret: {secretName: aquifer-plugin}}]
      kafkaContainer:
        volumeMounts: [{name: aquifer, mountPath: /mnt/aquifer}]
  entityOperator:
    topicOperator: {}
    userOperator: {}
---
apiVersion: kafka.strimzi.io/v1
kind: KafkaNodePool
metadata:
  name: nodes
  labels: {strimzi.io/cluster: tiered}
spec:
  replicas: 3
  roles: [controller, broker]
  storage: {type: persistent-claim, size: 100Gi}
---
apiVersion: kafka.strimzi.io/v1
kind: KafkaTopic
metadata:
  name: events
  labels: {strimzi.io/cluster: tiered}
spec:
  partitions: 6
  replicas: 3
  config:
    remote.storage.enable: "true"
    local.retention.ms: 86400000
    retention.ms: -1
---
# Strimzi puts its password in the Secret `application`.
apiVersion: kafka.strimzi.io/v1
kind: KafkaUser
metadata:
  name: application
  labels: {strimzi.io/cluster: tiered}
spec:
  authentication: {type: scram-sha-512}
