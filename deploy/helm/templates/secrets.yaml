{{- $database := .Values.database }}
{{- if eq (empty $database.dsn) (empty $database.existingSecret) }}
{{- fail "set exactly one of database.existingSecret and database.dsn" }}
{{- end }}
{{- $s3 := .Values.s3 }}
{{- $store := "" }}
{{- if not (.Values.readReplica).of }}{{ $store = include "aquifer.store" . }}{{ end }}
{{- $inline := and (eq $store "s3") (or $s3.accessKey $s3.secretKey) }}
{{- range $other, $own := omit (pick .Values "s3" "gcs" "azure") $store }}
{{- range $key := list "endpoint" "existingSecret" "accessKey" }}
{{- if get $own $key }}
{{- fail (printf "remove %s.%s: the release uses the store %s" $other $key (empty $store | ternary "of its source" (print "under " $store))) }}
{{- end }}
{{- end }}
{{- end }}
{{- if ne $s3.credentialsProvider "static" }}
{{- if or $inline $s3.existingSecret }}
{{- fail "s3.existingSecret, s3.accessKey and s3.secretKey need s3.credentialsProvider=static" }}
{{- end }}
{{- else if and (eq $store "s3") (eq (empty $inline) (empty $s3.existingSecret)) }}
{{- fail "set either s3.existingSecret, or s3.accessKey and s3.secretKey" }}
{{- end }}
{{- if $database.dsn }}
---
apiVersion: v1
kind: Secret
metadata: {{- include "aquifer.metadata" (list . "metadata") | nindent 2 }}
data:
  {{ quote $database.secretKey }}: {{ b64enc $database.dsn | quote }}
{{- end }}
{{- if $inline }}
---
apiVersion: v1
kind: Secret
metadata: {{- include "aquifer.metadata" (list . "storage") | nindent 2 }}
data:
  access-key: {{ required "set s3.accessKey too" $s3.accessKey | b64enc | quote }}
  secret-key: {{ required "set s3.secretKey too" $s3.secretKey | b64enc | quote }}
{{- end }}
{{- if and $store (not (.Values.links).existingSecret) }}
{{- $installed := (lookup "v1" "Secret" .Release.Namespace (include "aquifer.loginKeySecret" .)).data | default dict }}
---
apiVersion: v1
kind: Secret
metadata: {{- include "aquifer.metadata" (list . "login-key") | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
data:
  login.key: {{ get $installed "login.key" | default (randBytes 32 | b64enc) | quote }}
{{- end }}
