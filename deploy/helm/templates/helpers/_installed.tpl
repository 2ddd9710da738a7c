{{/* What an upgrade finds in the cluster. `helm template` finds nothing. */}}

{{/* The component's kind of workload. This and the following take (list $ COMPONENT). */}}
{{- define "aquifer.kind" -}}
{{ has (last .) (list "manager" "broker" "named") | ternary "StatefulSet" "Deployment" }}
{{- end }}

{{/* The component's installed workload, as JSON. */}}
{{- define "aquifer.installed" -}}
{{ lookup "apps/v1" (include "aquifer.kind" .) (first .).Release.Namespace (include "aquifer.name" .) | default dict | toJson }}
{{- end }}

{{/*
As JSON: the `count` of pods to render, if any, and the `value` to record in the annotation aquifer/replicas.
A count set by `kubectl scale` or an autoscaler stays until the value changes. The exceptions are a workload
scaled to zero, and the managers, whose count is in the brokers' settings.
*/}}
{{- define "aquifer.replicas" -}}
{{- $wanted := (include "aquifer.values" . | fromJson).replicas -}}
{{- $value := $wanted | default "unset" | toString -}}
{{- $installed := include "aquifer.installed" . | fromJson -}}
{{- $running := dig "spec" "replicas" 0 $installed | int -}}
{{- $recorded := dig "metadata" "annotations" "aquifer/replicas" "" $installed -}}
{{- $keeps := eq $recorded $value -}}
{{- if not $wanted -}}
{{- /* Removing the field would reset it to 1, so it stays out only if it never was there. */ -}}
{{- $keeps = and $running (not $keeps) -}}
{{- if $keeps }}{{ $value = "installed" }}{{ end -}}
{{- end -}}
{{- if and $keeps $running (ne (last .) "manager") }}{{ $wanted = $running }}{{ end -}}
{{ dict "count" $wanted "value" $value | toJson }}
{{- end }}

{{/*
The component's image tag. Once any component has an `imageTag`, the others stay on the tag that they run.
A newer chart's appVersion would otherwise upgrade them all, against the order in docs/install/upgrading.md.
*/}}
{{- define "aquifer.imageTag" -}}
{{- $root := first . -}}
{{- $tag := (include "aquifer.values" . | fromJson).imageTag | default $root.Values.image.tag -}}
{{ $tag | default (include "aquifer.heldTag" .) | default $root.Chart.AppVersion }}
{{- end }}

{{/* While any component has an `imageTag`, the tag that this one runs. */}}
{{- define "aquifer.heldTag" -}}
{{- $root := first . -}}
{{- $held := "" -}}
{{- $isStepwise := false -}}
{{- range list "storage" "metadata" "manager" "coordinator" "broker" "statelessBroker" "console" -}}
{{- if (get $root.Values . | default dict).imageTag }}{{ $isStepwise = true }}{{ end -}}
{{- end -}}
{{- if $isStepwise -}}
{{- $program := include "aquifer.program" . -}}
{{- $workloads := list (include "aquifer.zoneOf" . | empty | ternary (last .) $program) -}}
{{- /* A new kind of broker joins the others on their tag. */ -}}
{{- if eq $program "broker" }}{{ $workloads = concat $workloads (list "stateless" "named" "broker") }}{{ end -}}
{{- range $workloads -}}
{{- $installed := include "aquifer.installed" (list $root .) | fromJson -}}
{{- range dig "spec" "template" "spec" "containers" list $installed -}}
{{- if and (eq .name $program) (not $held) -}}
{{- $held = regexFind `:[^/]+$` .image | trimPrefix ":" -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{ $held }}
{{- end }}

{{/* A quantity in bytes: the API server returns 1024Mi as 1Gi. */}}
{{- define "aquifer.bytes" -}}
{{- $number := regexFind `^[0-9.]+` . -}}
{{- $unit := trimPrefix $number . -}}
{{- $bytes := float64 $number -}}
{{- if eq $unit "m" }}{{ $bytes = divf $bytes 1000 }}{{ end -}}
{{- range get (dict "k" 1 "K" 1 "M" 2 "G" 3 "T" 4 "P" 5 "E" 6) (trimSuffix "i" $unit) | int | until -}}
{{- $bytes = mulf $bytes (hasSuffix "i" $unit | ternary 1024 1000) -}}
{{- end -}}
{{ printf "%.0f" $bytes }}
{{- end }}
