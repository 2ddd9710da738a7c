{{/* The processes' settings. */}}

{{/* A scalar as text. Helm would print 1073741824 as 1.073741824e+09. */}}
{{- define "aquifer.text" -}}
{{ kindIs "string" . | ternary . (toJson .) }}
{{- end }}

{{/* The TLS and token properties of a gRPC client. Takes $. */}}
{{- define "aquifer.clientSecurity" -}}
{{- if .Values.security.enabled -}}
token.file: /etc/aquifer/credentials/token
tls.ca.file: /etc/aquifer/tls/ca.crt
tls.certificate.file: /etc/aquifer/tls/tls.crt
tls.key.file: /etc/aquifer/tls/tls.key
tls.server.name: {{ .Values.tls.serverName | quote }}
{{- end -}}
{{- end }}

{{/* The same as variables. Takes (list $ GROUP). */}}
{{- define "aquifer.clientSecurityVariables" -}}
{{- range $key, $value := include "aquifer.clientSecurity" (first .) | fromYaml }}
{{ last $ }}__{{ replace "tls." "tls__" $key | replace "." "_" | upper }}: {{ quote $value }}
{{- end }}
{{- end }}

{{/* A service's variables without their prefix; a map is a secretKeyRef. Takes (list $ COMPONENT). */}}
{{- define "aquifer.settings" -}}
{{- $root := first . -}}
GRPC__LISTEN: 0.0.0.0:{{ include "aquifer.port" . }}
LOG__FORMAT: json
ZONE: {{ include "aquifer.zoneOf" . | default "$(POD_ZONE)" | quote }}
{{- with $root.Values.otlpEndpoint }}
TELEMETRY__OTLP_ENDPOINT: {{ quote . }}
{{- end }}
{{- if $root.Values.security.enabled }}
GRPC__AUTH__IDENTITIES_FILE: /etc/aquifer/credentials/identities
GRPC__TLS__CERTIFICATE_FILE: /etc/aquifer/tls/tls.crt
GRPC__TLS__KEY_FILE: /etc/aquifer/tls/tls.key
{{- end }}
{{- if $root.Values.tls.clientAuth }}
GRPC__TLS__CLIENT_CA_FILE: /etc/aquifer/tls/ca.crt
{{- end }}
{{- if eq (include "aquifer.program" .) "storage" }}
ENCRYPTION__LOGIN_KEY_FILE: /etc/aquifer/login/login.key
{{- end }}
{{ include (printf "aquifer.settings.%s" (include "aquifer.program" .)) $root }}
{{- end }}

{{- define "aquifer.settings.storage" -}}
{{ include (print "aquifer.settings." (include "aquifer.store" .)) . }}
METADATA__ENDPOINTS: {{ include "aquifer.address" (list . "metadata") }}
{{- include "aquifer.clientSecurityVariables" (list . "METADATA__CLIENT") }}
{{- end }}

{{/* The section of the values that names the object store. Takes $. */}}
{{- define "aquifer.store" -}}
{{- $named := list -}}
{{- range $store, $name := dict "s3" .Values.s3.endpoint "gcs" (.Values.gcs).bucket "azure" (.Values.azure).account -}}
{{- if $name }}{{ $named = append $named $store }}{{ end -}}
{{- end -}}
{{- if ne (len $named) 1 -}}
{{- fail "set exactly one of s3.endpoint, gcs.bucket and azure.account" -}}
{{- end -}}
{{- if and .Values.s3.freeRequests (or (not .Values.s3.endpoint) (contains ".amazonaws.com" .Values.s3.endpoint)) -}}
{{- fail "s3.freeRequests is for a store of your own; Amazon, Google and Azure bill each request, so remove it" -}}
{{- end -}}
{{ first $named }}
{{- end }}

{{- define "aquifer.settings.gcs" -}}
BACKEND: gcs
GCS__BUCKET: {{ quote .Values.gcs.bucket }}
{{- with .Values.gcs.endpoint }}
GCS__ENDPOINT: {{ quote . }}
{{- end }}
{{- if .Values.gcs.existingSecret }}
GCS__CREDENTIALS_FILE: /etc/aquifer/gcs/credentials.json
{{- end }}
{{- end }}

{{- define "aquifer.settings.azure" -}}
{{- $azure := .Values.azure -}}
BACKEND: azure
AZURE__ACCOUNT: {{ quote $azure.account }}
AZURE__CONTAINER: {{ $azure.container | default "aquifer" | quote }}
{{- with $azure.endpoint }}
AZURE__ENDPOINT: {{ quote . }}
{{- end }}
{{- with $azure.existingSecret }}
{{- $key := $azure.secretKey | default "account-key" }}
AZURE__{{ replace "-" "_" $key | upper }}: {name: {{ quote . }}, key: {{ $key }}}
{{- end }}
{{- end }}

{{- define "aquifer.settings.s3" -}}
{{- $s3 := .Values.s3 -}}
S3__ENDPOINT: {{ quote $s3.endpoint }}
S3__BUCKET: {{ quote $s3.bucket }}
{{- with $s3.region }}
S3__REGION: {{ quote . }}
{{- end }}
{{- if eq $s3.credentialsProvider "static" }}
{{- $secret := $s3.existingSecret | default (include "aquifer.name" (list . "storage")) }}
S3__ACCESS_KEY: {name: {{ quote $secret }}, key: access-key}
S3__SECRET_KEY: {name: {{ quote $secret }}, key: secret-key}
{{- else }}
S3__CREDENTIALS_PROVIDER: {{ $s3.credentialsProvider }}
{{- end }}
{{- end }}

{{/* Takes (list $ COMPONENT). */}}
{{- define "aquifer.dsn" -}}
{{- $database := (first .).Values.database -}}
DATABASE__DSN:
  name: {{ $database.existingSecret | default (include "aquifer.name" .) | quote }}
  key: {{ quote $database.secretKey }}
{{- if $database.passwordSecret }}
DATABASE__PASSWORD_FILE: /etc/aquifer/database/password
{{- end }}
{{- end }}

{{/* The volumes or the mounts of the metadata service and its migration, as JSON. Takes (list $ "volumes") or (list $ "volumeMounts"). */}}
{{- define "aquifer.metadataVolumes" -}}
{{- $values := (first .).Values -}}
{{- $all := get $values.metadata (last .) | default list -}}
{{- with $values.database.passwordSecret -}}
{{- $volume := dict "name" "database" "secret" (dict "secretName" . "items" (list (dict "key" "password" "path" "password"))) -}}
{{- $mount := dict "name" "database" "mountPath" "/etc/aquifer/database" "readOnly" true -}}
{{- $all = append $all (eq (last $) "volumes" | ternary $volume $mount) -}}
{{- end -}}
{{- toJson $all -}}
{{- end }}

{{- define "aquifer.settings.metadata" -}}
{{ include "aquifer.dsn" (list . "metadata") }}
DATABASE__AUTO_MIGRATE: {{ not .Values.migration.enabled }}
{{- if .Values.database.durable }}
DATABASE__DURABLE: true
{{- end }}
{{- end }}

{{- define "aquifer.settings.manager" -}}
DATA_DIR: /var/lib/aquifer/data/manager
STORAGE__ENDPOINTS: {{ include "aquifer.storageAddresses" . }}
METADATA__ENDPOINTS: {{ include "aquifer.address" (list . "metadata") }}
{{- if .Values.broker.enabled }}
DELETION_FAILURE_BOOTSTRAP_SERVERS: {{ include "aquifer.address" (list . "bootstrap") }}
{{- end }}
{{- with include "aquifer.clientSecurity" . | fromYaml }}
STORAGE__PROPERTIES: {{ toJson . | quote }}
METADATA__PROPERTIES: {{ toJson . | quote }}
{{- if $.Values.broker.enabled }}
{{- $kafka := dict "security.protocol" "SASL_SSL" "sasl.mechanism" "SCRAM-SHA-512" "sasl.username" "manager" "ssl.ca.location" "/etc/aquifer/tls/ca.crt" }}
DELETION_FAILURE_CLIENT_PROPERTIES: {{ toJson $kafka | quote }}
DELETION_FAILURE_CLIENT_PROPERTIES__SASL.PASSWORD: {name: {{ include "aquifer.credentialsSecret" $ | quote }}, key: manager.password}
{{- end }}
{{- end }}
{{- include "aquifer.clientSecurityVariables" (list . "BROKER_CLIENT") }}
{{- end }}

{{/* Brokers dial the advertised address, and check the certificate against tls.serverName. */}}
{{- define "aquifer.settings.coordinator" -}}
ADVERTISED: $(POD_IP):{{ include "aquifer.port" (list . "coordinator") }}
STORAGE__ENDPOINTS: {{ include "aquifer.storageAddresses" . }}
METADATA__ENDPOINTS: {{ include "aquifer.address" (list . "metadata") }}
{{- include "aquifer.clientSecurityVariables" (list . "STORAGE__CLIENT") }}
{{- include "aquifer.clientSecurityVariables" (list . "METADATA__CLIENT") }}
{{- end }}

{{/* Where the console listens. `kubectl port-forward` reaches a pod's loopback, through the TLS of the API server. Takes $. */}}
{{- define "aquifer.consoleHost" -}}
{{ if or .Values.privateNetwork (.Values.console).tlsSecret }}0.0.0.0{{ else }}127.0.0.1{{ end }}
{{- end }}

{{- define "aquifer.settings.console" -}}
{{- $console := list . "console" -}}
{{- $name := include "aquifer.name" $console -}}
{{- $qualified := printf "%s.%s" $name .Release.Namespace -}}
{{- $hosts := list $name $qualified (print $qualified ".svc") (include "aquifer.host" $console) -}}
LISTEN: {{ include "aquifer.consoleHost" . }}:{{ include "aquifer.port" $console }}
ALLOW_HOST: {{ concat $hosts ((.Values.console).allowedHosts | default list) | join "," | quote }}
{{- if include "aquifer.deployed" (list . "storage") }}
STORAGE: {{ include "aquifer.storageAddresses" . }}
{{- end }}
METADATA: {{ include "aquifer.address" (list . "metadata") }}
{{- if include "aquifer.deployed" (list . "manager") }}
MANAGER: {{ include "aquifer.managers" . }}
{{- end }}
{{- with .Values.otlpEndpoint }}
TELEMETRY__OTLP_ENDPOINT: {{ quote . }}
{{- end }}
{{- with (.Values.console).traceViewer }}
TRACE_VIEWER: {{ quote . }}
{{- end }}
{{- if .Values.security.enabled }}
TOKEN_FILE: /etc/aquifer/credentials/token
TLS_CA: /etc/aquifer/tls/ca.crt
TLS_SERVER_NAME: {{ quote .Values.tls.serverName }}
{{- end }}
{{- if .Values.tls.clientAuth }}
TLS_CERTIFICATE: /etc/aquifer/tls/tls.crt
TLS_KEY: /etc/aquifer/tls/tls.key
{{- end }}
{{- end }}

{{/* The address of every manager, separated by commas. Takes $. */}}
{{- define "aquifer.managers" -}}
{{- $manager := list . "manager" -}}
{{- $managers := list -}}
{{- range until (int .Values.manager.replicas) -}}
{{- $managers = append $managers (printf "%s-%d.%s" (include "aquifer.name" $manager) . (include "aquifer.address" $manager)) -}}
{{- end -}}
{{ join "," $managers }}
{{- end }}

{{- define "aquifer.brokerDefaults" -}}
{{- $replicas := min 3 .Values.broker.replicas -}}
{{- $external := .Values.externalClients | default dict -}}
{{- if .Values.security.enabled }}
listener.security.protocol.map: CLIENT:SASL_SSL,REPLICATION:SASL_SSL{{ if $external.domain }},EXTERNAL:SASL_SSL{{ end }}
{{- if eq (toString $external.tlsFormat) "PKCS12" }}
listener.name.external.ssl.keystore.type: PKCS12
listener.name.external.ssl.keystore.location: /etc/aquifer/external/keystore.p12
listener.name.external.aquifer.ssl.keystore.password.file: /etc/aquifer/external/password
listener.name.external.aquifer.ssl.key.location: ""
{{- else if $external.tlsSecret }}
listener.name.external.ssl.keystore.location: /etc/aquifer/external/tls.crt
listener.name.external.aquifer.ssl.key.location: /etc/aquifer/external/tls.key
{{- end }}
ssl.keystore.location: /etc/aquifer/tls/tls.crt
aquifer.ssl.key.location: /etc/aquifer/tls/tls.key
ssl.truststore.location: /etc/aquifer/tls/ca.crt
{{- $oauth := .Values.security.oauth | default dict }}
sasl.enabled.mechanisms: SCRAM-SHA-512,SCRAM-SHA-256,PLAIN{{ if $oauth.jwksUrl }},OAUTHBEARER{{ end }}
{{- if $oauth.jwksUrl }}
listener.name.replication.sasl.enabled.mechanisms: SCRAM-SHA-512,SCRAM-SHA-256,PLAIN
sasl.oauthbearer.jwks.endpoint.url: {{ quote $oauth.jwksUrl }}
sasl.oauthbearer.expected.issuer: {{ quote $oauth.issuer }}
sasl.oauthbearer.expected.audience: {{ join "," $oauth.audience | quote }}
sasl.oauthbearer.sub.claim.name: {{ $oauth.userClaim | default "sub" | quote }}
{{- if $oauth.caSecret }}
{{- range list "client" (and $external.domain "external") | compact }}
listener.name.{{ . }}.oauthbearer.sasl.jaas.config: org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required ssl.truststore.location="/etc/aquifer/oauth/ca.crt";
{{- end }}
{{- end }}
{{- end }}
sasl.mechanism.inter.broker.protocol: SCRAM-SHA-512
aquifer.sasl.inter.broker.user: broker
aquifer.sasl.users.file: /etc/aquifer/credentials/users.properties
authorizer.class.name: org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users: User:admin;User:broker;User:manager
aquifer.auth.identities.file: /etc/aquifer/credentials/identities
aquifer.tls.client.auth: {{ ternary "required" "none" .Values.tls.clientAuth }}
{{- else }}
listener.security.protocol.map: CLIENT:PLAINTEXT,REPLICATION:PLAINTEXT
{{- end }}
inter.broker.listener.name: REPLICATION
log.dirs: /var/lib/aquifer/data/logs
default.replication.factor: {{ $replicas }}
min.insync.replicas: {{ max 1 (sub $replicas 1) }}
remote.log.storage.enable: true
remote.log.storage.manager.class.name: aquifer_client.GrpcRemoteStorageManager
remote.log.storage.endpoints: {{ include "aquifer.storageAddresses" . }}
remote.log.metadata.manager.class.name: aquifer_client.GrpcRemoteLogMetadataManager
remote.log.metadata.endpoints: {{ include "aquifer.address" (list . "metadata") }}
aquifer.metadata.endpoints: {{ include "aquifer.address" (list . "metadata") }}
aquifer.manager.endpoints: {{ include "aquifer.managers" . }}
aquifer.broker.log.service.listener: 0.0.0.0:7400
aquifer.log.format: json
{{- if .Values.s3.freeRequests }}
diskless.wal.puts.per.second: 1000
{{- end }}
{{- if include "aquifer.zones" . }}
broker.rack: $(POD_ZONE)
replica.selector.class: org.apache.kafka.common.replica.RackAwareReplicaSelector
{{- end }}
{{- with .Values.otlpEndpoint }}
aquifer.telemetry.endpoint: {{ quote . }}
{{- end }}
{{- range $key, $value := include "aquifer.clientSecurity" . | fromYaml }}
aquifer.{{ $key }}: {{ quote $value }}
{{- end }}
{{- end }}

{{/*
The brokers' properties as JSON: in `file` those that all pods share, and in `overrides` those that name a pod's variable.
This and the following take (list $ COMPONENT), which is `broker`, `stateless` or `named`.
*/}}
{{- define "aquifer.brokerProperties" -}}
{{- $properties := include "aquifer.brokerDefaults" (first .) | fromYaml -}}
{{- $_ := set $properties "listeners" (include "aquifer.listeners" .) -}}
{{- if ne (include "aquifer.workers" .) "1" -}}
{{- $_ := set $properties "aquifer.broker.workers" (include "aquifer.workers" .) -}}
{{- end -}}
{{- if include "aquifer.isStateless" . -}}
{{- $_ := set $properties "broker.stateless" true -}}
{{- $_ := set $properties "broker.rack" "$(POD_ZONE)" -}}
{{- else -}}
{{- $_ := set $properties "aquifer.shutdown.isr.wait.ms" 480000 -}}
{{- /* CoreDNS and a client's JVM each cache for 30 s. */ -}}
{{- $_ := set $properties "aquifer.advertised.dns.cache.ms" 60000 -}}
{{- end -}}
{{- if ((first .).Values.readReplica).of -}}
{{- $properties = merge (include "aquifer.replicaProperties" (first .) | fromYaml) $properties -}}
{{- end -}}
{{- range $key, $value := (include "aquifer.values" . | fromJson).config -}}
{{- $_ := set $properties $key $value -}}
{{- end -}}
{{- $split := dict "file" dict "overrides" dict -}}
{{- range $key, $value := omit $properties "advertised.listeners" -}}
{{- $text := include "aquifer.text" $value -}}
{{- $_ := set (contains "$(POD_" $text | ternary $split.overrides $split.file) $key $text -}}
{{- end -}}
{{ toJson $split }}
{{- end }}

{{- define "aquifer.serverProperties" -}}
{{- range $key, $text := (include "aquifer.brokerProperties" . | fromJson).file -}}
{{ $key }}={{ regexReplaceAll `[\\"'#!;]` $text `\$0` | replace "\n" "\\n" }}
{{ end -}}
{{- end }}

{{/* Kubernetes expands $(POD_NAME) and the pod's other variables in arguments. */}}
{{- define "aquifer.brokerArguments" -}}
{{- $advertised := get (include "aquifer.values" . | fromJson).config "advertised.listeners" -}}
{{- $host := printf "$(POD_NAME).%s" (include "aquifer.host" (list (first .) "broker")) -}}
{{- if and (not $advertised) (ne (last .) "stateless") -}}
{{- $advertised = printf "CLIENT://%s:9092,REPLICATION://%s:%v" $host $host (include "aquifer.brokerPorts" . | fromJson).replication -}}
{{- with ((first .).Values.externalClients).domain -}}
{{- $advertised = printf "%s,EXTERNAL://$(POD_NAME).%s:%s" $advertised . (include "aquifer.externalPort" (first $)) -}}
{{- end -}}
{{- end -}}
- /etc/aquifer/config/server.properties
{{- if eq (last .) "broker" }}
- --override=node.id=$(POD_INDEX)
{{- end }}
{{- with $advertised }}
- {{ print "--override=advertised.listeners=" . | quote }}
{{- end }}
{{- if ne (last .) "stateless" }}
- --override=aquifer.broker.log.service.advertised={{ $host }}:7400
{{- end }}
{{- range $key, $text := (include "aquifer.brokerProperties" . | fromJson).overrides }}
- {{ printf "--override=%s=%s" $key $text | quote }}
{{- end }}
{{- end }}

{{/*
Starts a broker of the Deployment with its pod's addresses; the arguments override them. Kafka clients check the
certificate against the advertised host, and the only name of a Deployment's pod that the certificate covers
is the one that CoreDNS derives from its IP address. Takes $.
*/}}
{{- define "aquifer.statelessScript" -}}
ip=$POD_IP
if [[ $ip == *:* ]]; then ip="[$ip]"; fi
{{- if .Values.security.enabled }}
label=${POD_IP//[.:]/-}
host=${label/%-/-0}.{{ include "aquifer.host" (list . "broker") }}
{{- else }}
host=$ip
{{- end }}
exec aquifer-broker \
  "--override=advertised.listeners=CLIENT://$host:9092,REPLICATION://$host:{{ (include "aquifer.brokerPorts" (list . "stateless") | fromJson).replication }}" \
  "--override=aquifer.broker.log.service.advertised=$ip:7400" "$@"
{{- end }}
