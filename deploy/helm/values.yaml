# See docs/install/kubernetes.md. values.schema.json rejects unknown keys.

image:
  # Required: where you pushed the images. Pods pull <repository>/storage, <repository>/metadata and so on.
  repository: ""
  # Defaults to the chart's appVersion. But while any component has an imageTag, an upgrade leaves the others on the tag that they run.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

database:
  # Set one of these: a Secret with the connection string under `secretKey`, or the connection string. TLS is required unless it names an sslmode.
  existingSecret: ""
  secretKey: dsn
  dsn: ""
  # A Secret with the key `password`, in place of one in the connection string. It can change without a restart.
  passwordSecret: ""
  # States that a managed database loses no commit with its machine; see docs/install/postgresql.md.
  durable: false

# The object store: set exactly one of s3.endpoint, gcs.bucket and azure.account.
s3:
  # With http:// or https://.
  endpoint: ""
  bucket: aquifer
  # If empty, the storage service chooses it; see docs/install/object-stores.md.
  region: ""
  # static, environment, web_identity, container or instance; see docs/install/object-stores.md.
  credentialsProvider: static
  # For `static`: a Secret with `access-key` and `secret-key`, or the two keys.
  existingSecret: ""
  accessKey: ""
  secretKey: ""
  # Set this for a store of your own, whose requests cost nothing. Brokers then upload diskless batches as often as that helps.
  freeRequests: false

gcs:
  bucket: ""
  # Defaults to Google's.
  endpoint: ""
  # A Secret with `credentials.json`. If empty, the pods use Workload Identity.
  existingSecret: ""

azure:
  account: ""
  container: aquifer
  # Defaults to the account's.
  endpoint: ""
  # A Secret with the credential. If empty, the pods use a workload identity or a managed identity.
  existingSecret: ""
  # Its key and kind: account-key or sas-token.
  secretKey: account-key

links:
  # A Secret with `login.key`, 32 bytes in base64, which encrypts the logins of links. If empty, the chart generates one.
  existingSecret: ""

zones:
  # Values of the nodes' label topology.kubernetes.io/zone. Brokers run in these, with theirs as broker.rack.
  names: []
  # Storage replicas in each zone, which its broker nodes or Apache Kafka brokers prefer. They take the other values of `storage`.
  storageReplicas: 1
  # Where a broker reads that label: `node` (adds a ClusterRole), `pod`, or `auto`, which is `pod` since Kubernetes 1.35.
  source: auto

# Your statement that you trust every pod and host that can reach this release. Ports without TLS or logins need it,
# and the console's Service then answers plain HTTP.
privateNetwork: false

security:
  # TLS, authentication and authorization on every port. Turning it off needs privateNetwork.
  enabled: true
  # A Secret with tokens and passwords (keys: docs/install/kubernetes.md); generated if empty.
  # Set this and tls.existingSecret if you deploy the output of `helm template`, as Argo CD does.
  existingSecret: ""
  # Additional gRPC callers, such as "dashboard viewer sha256:<digest of its token>".
  identities: []
  # Kafka clients may also sign in with a token of this identity provider (SASL/OAUTHBEARER).
  oauth:
    # Its `jwks_uri`; empty for none. It needs issuer and audience.
    jwksUrl: ""
    issuer: ""
    # A token must be meant for one of these.
    audience: []
    # The claim with the user's name; `sub` if empty. Whoever has admin, broker or manager there is a super user.
    userClaim: ""
    # A Secret with ca.crt, if no public CA has signed the provider's certificate.
    caSecret: ""

tls:
  # A Secret with ca.crt, tls.crt and tls.key; generated if empty.
  existingSecret: ""
  # Also require a certificate of that CA from every gRPC client.
  clientAuth: false
  # A DNS name in that certificate.
  serverName: aquifer

# Services for Apache Kafka outside this Kubernetes cluster, one for storage and one for metadata. They need security.enabled.
external:
  # LoadBalancer or NodePort; empty for none.
  type: ""
  # The networks that a load balancer admits, such as 192.0.2.0/24; empty for all.
  sourceRanges: []
  # Of each Service, such as those that make a load balancer internal or give it a name.
  annotations:
    storage: {}
    metadata: {}

# Services for Kafka clients outside this Kubernetes cluster, one for each broker and one to bootstrap from. They need security.enabled.
externalClients:
  # Brokers advertise <pod name>.<domain> to these clients; empty for no Services.
  domain: ""
  port: 9094
  # LoadBalancer, or ClusterIP behind a gateway that passes TLS through.
  type: LoadBalancer
  # The networks that a load balancer admits; empty for all.
  sourceRanges: []
  # Of each Service. $(HOST) in a value is the name that must lead to it.
  annotations: {}
  # A Secret with tls.crt and tls.key for *.<domain>. If empty, the certificate of `tls` must have that name.
  tlsSecret: ""
  # PEM, or PKCS12 if that Secret has keystore.p12 and password instead.
  tlsFormat: PEM

# Makes this release a read replica of another one; see docs/use/read-replicas.md. It needs a database of its own,
# broker.enabled and broker.stateless, and no object store.
readReplica:
  # The source's cluster id, or auto; empty for no replica.
  of: ""
  # A regular expression for whole topic names.
  topics: ".*"
  # The source's services, as host:port. List every pod of the manager, with commas.
  metadata: ""
  storage: ""
  manager: ""
  # A Secret with the source's `ca.crt`, and a `token` that has the role replica there.
  existingSecret: ""
  # The source's tls.serverName and tls.clientAuth. For the latter, the Secret also has tls.crt and tls.key.
  serverName: aquifer
  clientAuth: false

# OTLP/gRPC collector, such as http://otel-collector:4317.
otlpEndpoint: ""
clusterDomain: cluster.local

# Annotations of the storage service's account, such as an IAM role.
serviceAccount:
  annotations: {}

podSecurityContext:
  runAsNonRoot: true
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

migration:
  # Migrate in a Job before every install and upgrade. If false, metadata pods migrate when they start.
  enabled: true

# Every component also takes imageTag, env (a map of variables), envFrom, volumes, volumeMounts, podAnnotations, podLabels,
# nodeSelector, tolerations, affinity, topologySpreadConstraints and priorityClassName.
# An upgrade keeps a number of pods that was set outside Helm, unless `replicas` changes with it.
storage:
  replicas: 2
  maxUnavailable: 1
  # Time for clients to learn a new address: the 30 s for which CoreDNS caches, with a wide margin.
  # A rollout waits this long after each new pod, and a storage or metadata pod serves this long after its deletion.
  minReadySeconds: 70
  terminationGracePeriodSeconds: 60
  resources:
    requests: {cpu: 500m, memory: 1Gi}

metadata:
  replicas: 2
  maxUnavailable: 1
  minReadySeconds: 70
  terminationGracePeriodSeconds: 60
  resources:
    requests: {cpu: 250m, memory: 256Mi}

# Deployed with the brokers: Apache Kafka has its own RemoteLogManager.
manager:
  # Deploy it without them too, for a read replica of Apache Kafka.
  forReplicas: false
  replicas: 2
  maxUnavailable: 1
  minReadySeconds: 70
  terminationGracePeriodSeconds: 60
  resources:
    requests: {cpu: 250m, memory: 512Mi}
  persistence:
    size: 10Gi
    storageClass: ""

# Orders the batches of topics with diskless.mode=coordinator. Deployed only with the brokers.
coordinator:
  enabled: true
  # Two are an owner and its standby. With more, new partitions get a shard for each. See docs/internals/coordinator.md.
  replicas: 2
  maxUnavailable: 1
  minReadySeconds: 10
  terminationGracePeriodSeconds: 60
  resources:
    requests: {cpu: 500m, memory: 512Mi}
  networkPolicy:
    # Admit only this release's brokers and console, and the NetworkPolicy peers in `from`.
    enabled: false
    from: []

broker:
  enabled: false
  # Run only stateless brokers, instead of those with volumes. They hold only coordinated topics.
  stateless: false
  replicas: 3
  maxUnavailable: 1
  # The chart adds aquifer.shutdown.isr.wait.ms, which is 8 minutes unless `config` sets it.
  terminationGracePeriodSeconds: 90
  # A broker is ready when it is back in its ISRs. This is time for clients to learn its new address before the next one stops.
  # A named stateless broker waits as long before it starts.
  minReadySeconds: 60
  resources:
    requests: {cpu: "1", memory: 2Gi}
  persistence:
    size: 100Gi
    storageClass: ""
  # Additional server.properties. Values may use $(POD_NAME), $(POD_INDEX), $(POD_IP) and $(POD_ZONE).
  config: {}

# The read-only web console; see docs/operate/console.md. It runs from the admin image, in one pod.
console:
  # auto: unless security.existingSecret is set. For true, that Secret needs viewer.token.
  enabled: auto
  # A Secret with tls.crt and tls.key, with which the console serves HTTPS to other pods, such as those of your Ingress.
  # Without it or privateNetwork, only `kubectl port-forward` reaches the console.
  tlsSecret: ""
  # Host names besides those of its Service and localhost, such as that of your Ingress.
  allowedHosts: []
  # A link to your trace viewer, such as https://jaeger.example.com/trace/{trace_id}.
  traceViewer: ""
  resources:
    requests: {cpu: 100m, memory: 256Mi}

# Stateless brokers take the values of `broker`. One given here replaces it; `config` and `env` are merged.
statelessBroker:
  # Run them beside the brokers with volumes.
  enabled: false
  # Besides the `replicas` of the Deployment, pods of a StatefulSet whose addresses outlive them.
  # auto: 2 with broker.stateless, unless `config` has advertised.listeners; otherwise 0.
  namedReplicas: auto
  # Brokers in each pod, one for each core; see docs/use/stateless-brokers.md. Each pays for its own PUTs.
  # Unless you set `resources` here, a pod gets those of `broker` once for each worker.
  workers: 1
  minReadySeconds: 10
  # The emptyDir of their log directory, such as {sizeLimit: 20Gi} or {medium: Memory}.
  scratch: {}
