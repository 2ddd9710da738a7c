{{- range $name := list "broker" "stateless" "named" }}
{{- $component := list $ $name }}
{{- if include "aquifer.deployed" $component }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "aquifer.metadata" $component | nindent 2 }}
data:
  server.properties: | {{- include "aquifer.serverProperties" $component | trim | nindent 4 }}
{{- end }}
{{- end }}
