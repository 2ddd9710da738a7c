{{- /* Refuses brokers that would not work. Renders nothing. */}}
{{- $broker := .Values.broker }}
{{- $stateless := .Values.statelessBroker | default dict }}
{{- range $section, $own := dict "broker" $broker "statelessBroker" $stateless }}
{{- range $key, $_ := $own.config }}
{{- if has $key (list "node.id" "broker.id" "aquifer.broker.log.service.advertised") }}
{{- fail (printf "remove %s from %s.config: the chart sets it for each pod" $key $section) }}
{{- else if hasPrefix "aquifer.read.replica." $key }}
{{- fail (printf "remove %s from %s.config: set the values under readReplica" $key $section) }}
{{- else if eq $key "aquifer.broker.workers" }}
{{- fail (printf "remove %s from %s.config: set the value statelessBroker.workers" $key $section) }}
{{- else if eq $key "broker.stateless" }}
{{- fail (printf "remove broker.stateless from %s.config: set the value broker.stateless or statelessBroker.enabled" $section) }}
{{- end }}
{{- end }}
{{- end }}

{{- range $section := list "broker" "manager" }}
{{- if and $broker.enabled (not (get $.Values $section).replicas) }}
{{- fail (printf "set %s.replicas, from which the brokers' settings are derived; storage, metadata and statelessBroker may leave theirs to an autoscaler" $section) }}
{{- end }}
{{- end }}

{{- $oauth := .Values.security.oauth | default dict }}
{{- if values $oauth | compact }}
{{- if not (and $broker.enabled .Values.security.enabled) }}
{{- fail "security.oauth needs broker.enabled=true and security.enabled=true" }}
{{- end }}
{{- range list "jwksUrl" "issuer" "audience" }}
{{- if not (get $oauth .) }}
{{- fail (printf "set security.oauth.%s; brokers need it to check tokens" .) }}
{{- end }}
{{- end }}
{{- end }}

{{- if or $broker.stateless $stateless.enabled }}
{{- if not (or (.Values.readReplica).of (include "aquifer.deployed" (list . "coordinator"))) }}
{{- fail "stateless brokers need broker.enabled=true and coordinator.enabled=true" }}
{{- end }}
{{- $own := $stateless.config | default dict }}
{{- if and (not $broker.stateless) (hasKey ($broker.config | default dict) "advertised.listeners") (not (hasKey $own "advertised.listeners")) }}
{{- fail "broker.config has advertised.listeners, so set them in statelessBroker.config too" }}
{{- end }}
{{- if include "aquifer.deployed" (list . "stateless") }}
{{- if include "aquifer.brokerArguments" (list . "stateless") | contains "$(POD_INDEX)" }}
{{- fail "the stateless brokers of the Deployment have no $(POD_INDEX); use $(POD_IP), $(POD_NAME) or $(POD_ZONE) for that key in statelessBroker.config" }}
{{- end }}
{{- else if not (include "aquifer.deployed" (list . "named")) }}
{{- fail "statelessBroker.replicas=0 leaves no stateless broker; set statelessBroker.namedReplicas to their number" }}
{{- end }}
{{- end }}

{{- if ne (include "aquifer.workers" (list . "stateless")) "1" }}
{{- if not (or $broker.stateless $stateless.enabled) }}
{{- fail "statelessBroker.workers needs broker.stateless=true or statelessBroker.enabled=true; brokers with disks have no workers" }}
{{- end }}
{{- range $key, $value := pick (include "aquifer.values" (list . "stateless") | fromJson).config "listeners" "advertised.listeners" }}
{{- if regexMatch `:9091\b` (toString $value) }}
{{- fail (printf "with statelessBroker.workers, the listener REPLICATION starts at port 9191; replace 9091 in %s of statelessBroker.config" $key) }}
{{- end }}
{{- end }}
{{- end }}

{{- $name := include "aquifer.name" (list . "broker") }}
{{- if and $broker.stateless (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) }}
{{- fail (printf "broker.stateless=true would stop the brokers that hold classic and leader-based topics; set statelessBroker.enabled=true to run both kinds, or delete those topics and the StatefulSet %s first" $name) }}
{{- end }}

{{- if $broker.stateless }}
{{- $ready := dict }}
{{- range list "stateless" "named" }}
{{- if include "aquifer.installed" (list $ .) | fromJson | dig "status" "readyReplicas" 0 }}
{{- $_ := set $ready (include "aquifer.deployed" (list $ .) | empty | ternary "removed" "kept") (include "aquifer.name" (list $ .)) }}
{{- end }}
{{- end }}
{{- if and $ready.removed (not $ready.kept) }}
{{- fail (printf "this upgrade would remove %s, which has the only ready brokers; first upgrade with both statelessBroker.replicas and statelessBroker.namedReplicas above 0, and wait for the new pods" $ready.removed) }}
{{- end }}
{{- end }}
