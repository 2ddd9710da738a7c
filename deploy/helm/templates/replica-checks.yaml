{{- /* Refuses a read replica that would not work, and values that would have no effect. Renders nothing. */}}
{{- $replica := .Values.readReplica | default dict }}
{{- if $replica.of }}
{{- if not (and .Values.broker.enabled .Values.broker.stateless) }}
{{- fail "readReplica.of needs broker.enabled=true and broker.stateless=true" }}
{{- end }}
{{- range list "metadata" "storage" "manager" }}
{{- if not (get $replica .) }}
{{- fail (printf "set readReplica.%s to the host:port of that service of the source" .) }}
{{- end }}
{{- end }}
{{- if and (or .Values.security.enabled $replica.clientAuth) (not $replica.existingSecret) }}
{{- fail "set readReplica.existingSecret to a Secret with the source's ca.crt and a token; for a source without TLS, set security.enabled=false and privateNetwork=true" }}
{{- end }}
{{- $unused := dict "s3.endpoint" .Values.s3.endpoint "gcs.bucket" (.Values.gcs).bucket "azure.account" (.Values.azure).account "zones.names" (.Values.zones).names "external.type" (.Values.external).type "manager.forReplicas" .Values.manager.forReplicas }}
{{- range $key, $value := $unused }}
{{- if $value }}
{{- fail (printf "remove %s: a read replica has only brokers and a metadata service" $key) }}
{{- end }}
{{- end }}
{{- if lookup "apps/v1" "Deployment" .Release.Namespace (include "aquifer.name" (list . "storage")) }}
{{- fail "readReplica.of would remove this release's storage service; install the replica as another release" }}
{{- end }}
{{- else if or $replica.metadata $replica.storage $replica.manager $replica.existingSecret }}
{{- fail "the values under readReplica need readReplica.of" }}
{{- end }}
