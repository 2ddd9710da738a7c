{{/* Names, labels and addresses. Templates take (list $ COMPONENT). */}}

{{/* The prefix leaves room for the suffixes that a StatefulSet adds within 63 characters. */}}
{{- define "aquifer.name" -}}
{{- $release := (first .).Release.Name -}}
{{- $prefix := contains "aquifer" $release | ternary $release (printf "%s-aquifer" $release) -}}
{{- if gt (len $prefix) 40 -}}
{{- $prefix = printf "%s-%s" (trunc 33 $prefix) (sha256sum $release | trunc 6) -}}
{{- end -}}
{{ $prefix | replace "." "-" }}-{{ last . | lower }}
{{- end }}

{{/* Stateless brokers have the brokers' labels, so that they share their Services and the names in their certificate. */}}
{{- define "aquifer.selector" -}}
app.kubernetes.io/name: aquifer
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
{{- with include "aquifer.zoneOf" . }}
app.kubernetes.io/component: zone-storage
aquifer/zone: {{ quote . }}
{{- else }}
app.kubernetes.io/component: {{ include "aquifer.program" . }}
{{- end }}
{{- if include "aquifer.isStateless" . }}
aquifer/stateless: {{ eq (last .) "named" | ternary "named" "true" | quote }}
{{- end }}
{{- end }}

{{/* A label selector of the component's pods and no others. */}}
{{- define "aquifer.ownPods" -}}
matchLabels: {{- include "aquifer.selector" . | nindent 2 }}
{{- if and (eq (last .) "broker") (or (include "aquifer.deployed" (list (first .) "stateless")) (include "aquifer.deployed" (list (first .) "named"))) }}
matchExpressions: [{key: aquifer/stateless, operator: DoesNotExist}]
{{- end }}
{{- end }}

{{- define "aquifer.metadata" -}}
name: {{ include "aquifer.name" . }}
namespace: {{ (first .).Release.Namespace | quote }}
labels:
  {{- include "aquifer.selector" . | nindent 2 }}
  app.kubernetes.io/managed-by: {{ (first .).Release.Service }}
{{- end }}

{{- define "aquifer.port" -}}
{{ get (dict "storage" 7100 "metadata" 7200 "manager" 7300 "coordinator" 7800 "broker" 7400 "bootstrap" 9092 "console" 7900) (include "aquifer.program" .) }}
{{- end }}

{{- define "aquifer.readinessPort" -}}
{{ include "aquifer.port" . | add 99 }}
{{- end }}

{{- define "aquifer.host" -}}
{{ include "aquifer.name" . }}.{{ (first .).Release.Namespace }}.svc.{{ (first .).Values.clusterDomain }}
{{- end }}

{{- define "aquifer.address" -}}
{{ include "aquifer.host" . }}:{{ include "aquifer.port" . }}
{{- end }}

{{/* The port that clients outside the cluster connect to. Takes $. */}}
{{- define "aquifer.externalPort" -}}
{{ .Values.externalClients.port | default 9094 }}
{{- end }}

{{/* The names of the Secrets in use. Both take $. */}}
{{- define "aquifer.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (include "aquifer.name" (list . "tls")) }}
{{- end }}

{{- define "aquifer.credentialsSecret" -}}
{{ .Values.security.existingSecret | default (include "aquifer.name" (list . "credentials")) }}
{{- end }}

{{/* The secret with the key for the logins of links. Takes $. */}}
{{- define "aquifer.loginKeySecret" -}}
{{ (.Values.links).existingSecret | default (include "aquifer.name" (list . "login-key")) }}
{{- end }}
