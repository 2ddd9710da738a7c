{{- range $name := include "aquifer.components" . | splitList " " }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "aquifer.metadata" (list $ $name) | nindent 2 }}
spec:
  maxUnavailable: {{ (get $.Values $name).maxUnavailable }}
  selector:
    matchLabels: {{- include "aquifer.selector" (list $ $name) | nindent 6 }}
{{- end }}
