{{/* Parts of a pod that the workloads and the migration Job share. Templates take (list $ COMPONENT). */}}

{{- define "aquifer.podOptions" -}}
{{- $values := (first .).Values -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{ toJson $values.podSecurityContext }}
imagePullSecrets: {{ toJson $values.image.pullSecrets }}
{{- with pick (include "aquifer.values" . | fromJson) "nodeSelector" "tolerations" "priorityClassName" }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "aquifer.container" -}}
{{- $root := first . -}}
{{- $image := $root.Values.image -}}
{{- $own := include "aquifer.values" . | fromJson -}}
{{- $repository := required "set image.repository to where you pushed the images" $image.repository -}}
image: {{ printf "%s/%s:%s" (trimSuffix "/" $repository) (include "aquifer.program" . | replace "console" "admin") (include "aquifer.imageTag" .) | quote }}
imagePullPolicy: {{ $image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- with pick $own "resources" "envFrom" }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* The first words of a `command`, which replaces the image's entry point and so its init. */}}
{{- define "aquifer.init" -}}
- dumb-init
- --single-child
{{- end }}

{{/* The chart's settings, overridden by the component's `env`. Takes (list $ SETTINGS COMPONENT). */}}
{{- define "aquifer.env" -}}
{{- $variables := dict -}}
{{- range $key, $value := index . 1 | fromYaml -}}
{{- $_ := set $variables (printf "AQUIFER_%s_%s" (include "aquifer.program" $ | replace "console" "admin" | upper) $key) $value -}}
{{- end -}}
{{- if (first .).Values.privateNetwork -}}
{{- $_ := set $variables "AQUIFER_PRIVATE_NETWORK" "true" -}}
{{- end -}}
{{- /* Under the names of the source's processes, no alert would notice that a read replica's have stopped. */ -}}
{{- if and (first .).Values.otlpEndpoint ((first .).Values.readReplica).of (has (last .) (list "metadata" "console")) -}}
{{- $_ := set $variables "OTEL_SERVICE_NAME" (print "aquifer-replica-" (last .)) -}}
{{- end -}}
{{- range $key, $value := (include "aquifer.values" (list (first .) (last .)) | fromJson).env -}}
{{- $_ := set $variables $key $value -}}
{{- end -}}
- name: POD_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
{{- range $name, $value := $variables }}
- name: {{ quote $name }}
  {{- if kindIs "map" $value }}
  valueFrom: {secretKeyRef: {{ toJson $value }}}
  {{- else }}
  value: {{ include "aquifer.text" $value | quote }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The cluster autoscaler removes no node with an `emptyDir` unless told that it may. Takes (list OWN_ANNOTATIONS VOLUMES). */}}
{{- define "aquifer.podAnnotations" -}}
{{- $evictable := dict "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" (last . | compact | join ",") -}}
{{ merge dict (first . | default dict) $evictable | toYaml }}
{{- end }}

{{/* Liveness checks only the port: a restart does not help while the store or the database is down. */}}
{{- define "aquifer.probes" -}}
{{- $port := eq (include "aquifer.program" .) "broker" | ternary "kafka" "grpc" -}}
startupProbe:
  tcpSocket: {port: {{ $port }}}
  periodSeconds: 5
  # Log recovery and migrations can take long.
  failureThreshold: 720
livenessProbe:
  tcpSocket: {port: {{ $port }}}
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  timeoutSeconds: 10
  {{- if and (eq (include "aquifer.kind" .) "StatefulSet") (semverCompare "<1.34.0-0" (first .).Capabilities.KubeVersion.Version) }}
  # Before 1.34, a StatefulSet with parallel pods ignores minReadySeconds.
  initialDelaySeconds: {{ (include "aquifer.values" . | fromJson).minReadySeconds | int }}
  {{- end }}
  httpGet: {path: /healthz, port: readiness}
{{- end }}
