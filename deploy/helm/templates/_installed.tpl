{{/* What an upgrade finds in the cluster. `helm template` finds nothing. */}}

{{/* The component's kind of workload. This and the following take (list $ COMPONENT). */}}
{{- define "aquifer.kind" -}}
{{ has (last .) (list "manager" "broker") | ternary "StatefulSet" "Deployment" }}
{{- end }}

{{/* The `spec` of the component's installed workload, as JSON. */}}
{{- define "aquifer.installed" -}}
{{ (lookup "apps/v1" (include "aquifer.kind" .) (first .).Release.Namespace (include "aquifer.name" .)).spec | default dict | toJson }}
{{- end }}

{{/*
The component's image tag. Once any component has an `imageTag`, the others stay on the tag that they run.
A newer chart's appVersion would otherwise upgrade them all, against the order in docs/install/upgrading.md.
*/}}
{{- define "aquifer.imageTag" -}}
{{- $root := first . -}}
{{- $tag := (include "aquifer.values" . | fromJson).imageTag | default $root.Values.image.tag -}}
{{- $isStepwise := false -}}
{{- range list "storage" "metadata" "manager" "coordinator" "broker" "statelessBroker" "console" -}}
{{- if (get $root.Values . | default dict).imageTag }}{{ $isStepwise = true }}{{ end -}}
{{- end -}}
{{- if and $isStepwise (not $tag) -}}
{{- $program := include "aquifer.program" . -}}
{{- $workload := include "aquifer.zoneOf" . | empty | ternary (last .) $program -}}
{{- range include "aquifer.installed" (list $root $workload) | fromJson | dig "template" "spec" "containers" list -}}
{{- if eq .name $program }}{{ $tag = regexFind `:[^/]+$` .image | trimPrefix ":" }}{{ end -}}
{{- end -}}
{{- end -}}
{{ $tag | default $root.Chart.AppVersion }}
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
