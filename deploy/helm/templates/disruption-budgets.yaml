{{- range $name := include "aquifer.components" . | splitList " " }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "aquifer.metadata" (list $ $name) | nindent 2 }}
spec:
  maxUnavailable: {{ (include "aquifer.values" (list $ $name) | fromJson).maxUnavailable }}
  selector: {{- include "aquifer.ownPods" (list $ $name) | nindent 4 }}
{{- end }}
