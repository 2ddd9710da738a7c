{{- range $name := regexReplaceAll ` (stateless|named)\b` (include "aquifer.components" .) " broker" | splitList " " | uniq }}
{{- $component := list $ $name }}
---
apiVersion: v1
kind: Service
metadata: {{- include "aquifer.metadata" $component | nindent 2 }}
spec:
  # Headless: clients balance over the pods' addresses themselves.
  clusterIP: None
  # A manager or broker must be reachable by name while it starts and stops.
  publishNotReadyAddresses: {{ has $name (list "manager" "broker") }}
  selector: {{- include "aquifer.selector" $component | nindent 4 }}
  ports:
    - {name: grpc, port: {{ include "aquifer.port" $component }}}
    {{- if eq $name "broker" }}
    - {name: kafka, port: 9092}
    - {name: replication, port: 9091}
    {{- $unit := list $ "stateless" }}
    {{- range $kind, $first := omit (include "aquifer.brokerPorts" $unit | fromJson) "external" }}
    {{- range $worker := include "aquifer.workers" $unit | int | until }}
    {{- if not (has (add $first $worker | int) (list 7400 9092 9091)) }}
    - {name: {{ $kind }}-{{ $worker }}, port: {{ add $first $worker }}}
    {{- end }}
    {{- end }}
    {{- end }}
    {{- end }}
{{- end }}
{{- if .Values.broker.enabled }}
---
apiVersion: v1
kind: Service
metadata: {{- include "aquifer.metadata" (list . "bootstrap") | nindent 2 }}
spec:
  selector: {{- include "aquifer.selector" (list . "broker") | nindent 4 }}
  ports:
    - {name: kafka, port: 9092}
{{- end }}
