{{/* What is deployed, and with which values. Stateless brokers are `stateless`, a Deployment, and `named`, a StatefulSet. */}}

{{/* The deployed components, separated by spaces. Takes $. */}}
{{- define "aquifer.components" -}}
{{- $broker := .Values.broker -}}
{{- $isReplica := (.Values.readReplica).of -}}
{{ if not $isReplica }}storage {{ end }}metadata
{{- if and (not $isReplica) (or $broker.enabled .Values.manager.forReplicas) }} manager{{ end }}
{{- if $broker.enabled }}
{{- if and (not $isReplica) (.Values.coordinator).enabled }} coordinator{{ end }}
{{- if not $broker.stateless }} broker{{ end }}
{{- if or $broker.stateless (.Values.statelessBroker).enabled }}
{{- if ne (toString (.Values.statelessBroker).replicas) "0" }} stateless{{ end }}
{{- if ne (include "aquifer.namedReplicas" .) "0" }} named{{ end }}
{{- end }}
{{- end }}
{{- range (.Values.zones).names }} storage-{{ . }}{{ end }}
{{- end }}

{{/*
How many stateless brokers keep their name. A quiet client needs one known address that outlives the pods.
Brokers with disks have such names, and addresses given in `config` are the operator's choice. Takes $.
*/}}
{{- define "aquifer.namedReplicas" -}}
{{- $own := .Values.statelessBroker | default dict -}}
{{- $count := dig "namedReplicas" "auto" $own | toString -}}
{{- $config := merge dict ($own.config | default dict) (.Values.broker.config | default dict) -}}
{{- if ne $count "auto" }}{{ $count }}
{{- else if and .Values.broker.stateless (not (hasKey $config "advertised.listeners")) }}2
{{- else }}0{{ end -}}
{{- end }}

{{/* Not empty if the console is deployed. It serves no gRPC, so it is not among the components. Takes $. */}}
{{- define "aquifer.hasConsole" -}}
{{- $enabled := (.Values.console).enabled | toString -}}
{{ if or (eq $enabled "true") (and (eq $enabled "auto") (not .Values.security.existingSecret)) }}true{{ end }}
{{- end }}

{{/* Not empty if the component is deployed. This and the following take (list $ COMPONENT). */}}
{{- define "aquifer.deployed" -}}
{{ if include "aquifer.components" (first .) | splitList " " | has (last .) }}true{{ end }}
{{- end }}

{{/* Not empty for both kinds of stateless brokers. */}}
{{- define "aquifer.isStateless" -}}
{{ if has (last .) (list "stateless" "named") }}true{{ end }}
{{- end }}

{{/* The name of the component's image and token. */}}
{{- define "aquifer.program" -}}
{{ if include "aquifer.isStateless" . }}broker{{ else if include "aquifer.zoneOf" . }}storage{{ else }}{{ last . }}{{ end }}
{{- end }}

{{/*
The component's values as JSON. `helm upgrade --reuse-values` never reads a new values.yaml, and carries the
values of the first installation through every upgrade.
Stored by 0.2.0: values without the defaults that were added since, which are therefore repeated here.
*/}}
{{- define "aquifer.values" -}}
{{- $values := (first .).Values -}}
{{- $program := include "aquifer.program" . -}}
{{- $layers := list (get $values $program) -}}
{{- if has $program (list "storage" "metadata" "manager") -}}
{{- $layers = prepend $layers (dict "minReadySeconds" 70) -}}
{{- with include "aquifer.zoneOf" . -}}
{{- $nodes := merge (dict "topology.kubernetes.io/zone" .) ($values.storage.nodeSelector | default dict) -}}
{{- $layers = append $layers (dict "replicas" ($values.zones.storageReplicas | default 1) "nodeSelector" $nodes) -}}
{{- end -}}
{{- else if eq (last .) "coordinator" -}}
{{- $resources := dict "requests" (dict "cpu" "500m" "memory" "512Mi") -}}
{{- $layers = prepend $layers (dict "replicas" 2 "maxUnavailable" 1 "minReadySeconds" 10 "terminationGracePeriodSeconds" 60 "resources" $resources) -}}
{{- else if eq (last .) "console" -}}
{{- $layers = prepend $layers (dict "resources" (dict "requests" (dict "cpu" "100m" "memory" "256Mi"))) -}}
{{- else if include "aquifer.isStateless" . -}}
{{- $defaults := dict "minReadySeconds" 10 "scratch" dict -}}
{{- if ne (include "aquifer.workers" .) "1" -}}
{{- $_ := set $defaults "resources" (include "aquifer.unitResources" . | fromJson) -}}
{{- end -}}
{{- $layers = list $values.broker $defaults $values.statelessBroker -}}
{{- if eq (last .) "named" -}}
{{- $layers = append $layers (dict "replicas" (include "aquifer.namedReplicas" (first .) | int)) -}}
{{- end -}}
{{- end -}}
{{- $own := dict "config" dict "env" dict -}}
{{- range $layer := compact $layers -}}
{{- range $key, $value := omit $layer "config" "env" }}{{ $_ := set $own $key $value }}{{ end -}}
{{- range $key, $value := $layer.config }}{{ $_ := set $own.config $key $value }}{{ end -}}
{{- range $key, $value := $layer.env }}{{ $_ := set $own.env $key $value }}{{ end -}}
{{- end -}}
{{ toJson $own }}
{{- end }}
