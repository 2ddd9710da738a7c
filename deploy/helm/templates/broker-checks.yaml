{{- /* Refuses brokers that would not work. Renders nothing. */}}
{{- $broker := .Values.broker }}
{{- $stateless := .Values.statelessBroker | default dict }}
{{- range $section, $own := dict "broker" $broker "statelessBroker" $stateless }}
{{- range $key, $_ := $own.config }}
{{- if has $key (list "node.id" "broker.id" "aquifer.broker.log.service.advertised") }}
{{- fail (printf "remove %s from %s.config: the chart sets it for each pod" $key $section) }}
{{- else if eq $key "broker.stateless" }}
{{- fail (printf "remove broker.stateless from %s.config: set the value broker.stateless or statelessBroker.enabled" $section) }}
{{- end }}
{{- end }}
{{- end }}

{{- if or $broker.stateless $stateless.enabled }}
{{- if not (include "aquifer.deployed" (list . "coordinator")) }}
{{- fail "stateless brokers need broker.enabled=true and coordinator.enabled=true" }}
{{- end }}
{{- $own := $stateless.config | default dict }}
{{- if and (not $broker.stateless) (hasKey ($broker.config | default dict) "advertised.listeners") (not (hasKey $own "advertised.listeners")) }}
{{- fail "broker.config has advertised.listeners, so set them in statelessBroker.config too" }}
{{- end }}
{{- if include "aquifer.brokerArguments" (list . "stateless") | contains "$(POD_INDEX)" }}
{{- fail "stateless brokers have no $(POD_INDEX); use $(POD_IP), $(POD_NAME) or $(POD_ZONE) for that key in statelessBroker.config" }}
{{- end }}
{{- end }}

{{- $name := include "aquifer.name" (list . "broker") }}
{{- if and $broker.stateless (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) }}
{{- fail (printf "broker.stateless=true would stop the brokers that hold classic and leader-based topics; set statelessBroker.enabled=true to run both kinds, or delete those topics and the StatefulSet %s first" $name) }}
{{- end }}
