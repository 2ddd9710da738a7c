{{- $external := .Values.external | default dict }}
{{- if and $external.sourceRanges (ne ($external.type | default "") "LoadBalancer") }}
{{- fail "external.sourceRanges needs external.type=LoadBalancer" }}
{{- end }}
{{- if $external.type }}
{{- if not .Values.security.enabled }}
{{- fail "external.type needs security.enabled=true: whoever reaches the ports could read and delete all data" }}
{{- end }}
{{- range $name := list "storage" "metadata" }}
{{- $component := list $ $name }}
---
apiVersion: v1
kind: Service
metadata: {{- include "aquifer.metadata" (list $ (print "external-" $name)) | nindent 2 }}
  {{- with get ($external.annotations | default dict) $name }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $external.type }}
  {{- with $external.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector: {{- include "aquifer.selector" $component | nindent 4 }}
  ports:
    - {name: grpc, port: {{ include "aquifer.port" $component }}}
{{- end }}
{{- end }}
