{{- /* Services for Kafka clients outside the cluster: one for each broker, and one to bootstrap from. */}}
{{- $external := .Values.externalClients | default dict }}
{{- $type := $external.type | default "LoadBalancer" }}
{{- if and (eq (toString $external.tlsFormat) "PKCS12") (not $external.tlsSecret) }}
{{- fail "externalClients.tlsFormat=PKCS12 needs externalClients.tlsSecret" }}
{{- end }}
{{- if not $external.domain }}
{{- if or $external.tlsSecret $external.sourceRanges $external.annotations }}
{{- fail "the values of externalClients need externalClients.domain" }}
{{- end }}
{{- else }}
{{- if not (and .Values.broker.enabled .Values.security.enabled) }}
{{- fail "externalClients.domain needs broker.enabled=true and security.enabled=true" }}
{{- end }}
{{- if and $external.sourceRanges (ne $type "LoadBalancer") }}
{{- fail "externalClients.sourceRanges needs externalClients.type=LoadBalancer" }}
{{- end }}
{{- if include "aquifer.deployed" (list . "stateless") }}
{{- fail "externalClients.domain needs a name for every broker; set statelessBroker.replicas=0, and statelessBroker.namedReplicas to the number of stateless brokers" }}
{{- end }}

{{- $bootstrap := include "aquifer.name" (list . "bootstrap") }}
{{- $targets := list $bootstrap }}
{{- $workers := dict $bootstrap 1 }}
{{- range $name := list "broker" "named" }}
{{- $component := list $ $name }}
{{- if include "aquifer.deployed" $component }}
{{- range $key := pick (include "aquifer.values" $component | fromJson).config "listeners" "advertised.listeners" "listener.security.protocol.map" | keys | sortAlpha }}
{{- fail (printf "remove %s from the brokers' config: with externalClients.domain the chart sets it" $key) }}
{{- end }}
{{- $count := include "aquifer.workers" $component | int }}
{{- if gt (add (include "aquifer.externalPort" $) $count) 65536 }}
{{- fail (printf "%d workers need as many consecutive ports; set externalClients.port to %d or lower" $count (sub 65536 $count)) }}
{{- end }}
{{- range (include "aquifer.replicas" $component | fromJson).count | int | until }}
{{- $targets = append $targets (printf "%s-%d" (include "aquifer.name" $component) .) }}
{{- $_ := set $workers (last $targets) $count }}
{{- end }}
{{- end }}
{{- end }}

{{- range $target := $targets }}
{{- $isBootstrap := eq $target $bootstrap }}
{{- $metadata := include "aquifer.metadata" (list $ "external-bootstrap") | fromYaml }}
{{- $selector := include "aquifer.selector" (list $ "broker") | fromYaml }}
{{- if not $isBootstrap }}
{{- $metadata = set (include "aquifer.metadata" (list $ "external-broker") | fromYaml) "name" $target }}
{{- $_ := set $selector "statefulset.kubernetes.io/pod-name" $target }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata: {{- toYaml $metadata | nindent 2 }}
  {{- with $external.annotations }}
  annotations: {{- toYaml . | replace "$(HOST)" (printf "%s.%s" $target $external.domain) | nindent 4 }}
  {{- end }}
spec:
  type: {{ $type }}
  {{- with $external.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  # A broker serves clients before it is ready, and while it stops.
  publishNotReadyAddresses: {{ not $isBootstrap }}
  selector: {{- toYaml $selector | nindent 4 }}
  ports:
    {{- /* By name, because the port's number depends on the pod's number of workers. */}}
    {{- range get $workers $target | until }}
    {{- $suffix := include "aquifer.portSuffix" . }}
    - {name: kafka{{ $suffix }}, port: {{ include "aquifer.externalPort" $ | add . }}, targetPort: external{{ $suffix }}}
    {{- end }}
{{- end }}
{{- end }}
