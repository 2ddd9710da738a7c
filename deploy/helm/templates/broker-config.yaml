{{- if .Values.broker.enabled }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "aquifer.metadata" (list . "broker") | nindent 2 }}
data:
  server.properties: | {{- include "aquifer.serverProperties" . | trim | nindent 4 }}
{{- end }}
