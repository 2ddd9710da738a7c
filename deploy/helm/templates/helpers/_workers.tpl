{{/* Pods with several stateless brokers. Worker N adds N to each port. Templates take (list $ COMPONENT). */}}

{{/* The number of brokers in a pod of the component. */}}
{{- define "aquifer.workers" -}}
{{ and (include "aquifer.isStateless" .) ((first .).Values.statelessBroker).workers | default 1 | int }}
{{- end }}

{{/* A broker pod's first port of each kind, as JSON. Several workers need more room between them. */}}
{{- define "aquifer.brokerPorts" -}}
{{- $ports := dict "grpc" 7400 "kafka" 9092 "replication" 9091 "external" 9094 -}}
{{- if ne (include "aquifer.workers" .) "1" -}}
{{- $ports = merge (dict "replication" 9191 "external" 9294) $ports -}}
{{- end -}}
{{ toJson $ports }}
{{- end }}

{{/* The property `listeners`. */}}
{{- define "aquifer.listeners" -}}
{{- $ports := include "aquifer.brokerPorts" . | fromJson -}}
CLIENT://:{{ $ports.kafka }},REPLICATION://:{{ $ports.replication }}{{ if ((first .).Values.externalClients).domain }},EXTERNAL://:{{ $ports.external }}{{ end }}
{{- end }}

{{/* What a worker adds to the name of a port. Takes its number. */}}
{{- define "aquifer.portSuffix" -}}
{{ if . }}-{{ . }}{{ end }}
{{- end }}

{{/* The resources of `broker`, once for each worker, as JSON. */}}
{{- define "aquifer.unitResources" -}}
{{- $resources := (first .).Values.broker.resources | default dict | deepCopy -}}
{{- range $amounts := pick $resources "requests" "limits" | values | compact -}}
{{- range $name, $amount := pick $amounts "cpu" "memory" "ephemeral-storage" -}}
{{- $text := include "aquifer.text" $amount -}}
{{- with regexFind "^[0-9.]+" $text -}}
{{- $_ := set $amounts $name (print (mulf . (include "aquifer.workers" $) | toJson) (trimPrefix . $text)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{ toJson $resources }}
{{- end }}
