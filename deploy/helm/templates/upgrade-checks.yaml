{{- /* Refuses what the API server would refuse only after the migration has run. Renders nothing. */}}
{{- range $name := list "manager" "broker" }}
{{- $component := list $ $name }}
{{- if include "aquifer.deployed" $component }}
{{- $wanted := (get $.Values $name).persistence }}
{{- range include "aquifer.installed" $component | fromJson | dig "spec" "volumeClaimTemplates" list }}
{{- $size := toString .spec.resources.requests.storage }}
{{- $class := .spec.storageClassName | default "" }}
{{- $orphan := printf "kubectl -n %s delete statefulset %s --cascade=orphan" $.Release.Namespace (include "aquifer.name" $component) }}
{{- if ne (include "aquifer.bytes" $size) (include "aquifer.bytes" $wanted.size) }}
{{- fail (printf "%s.persistence.size is %s in the installed StatefulSet, where it cannot change; keep it, or resize the claims, run `%s` and upgrade again" $name $size $orphan) }}
{{- else if ne $class ($wanted.storageClass | default "") }}
{{- fail (printf "%s.persistence.storageClass is %q in the installed StatefulSet, where it cannot change; keep it, or run `%s` and upgrade again, which applies it to new claims only" $name $class $orphan) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
