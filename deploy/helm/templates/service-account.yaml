{{- if include "aquifer.deployed" (list . "storage") }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "aquifer.metadata" (list . "storage") | nindent 2 }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
{{- end }}
