{{- $zones := include "aquifer.zones" . | splitList " " | compact }}
{{- range $zones }}
{{- $service := include "aquifer.name" (list $ (print "storage-" .)) }}
{{- if gt (len $service) 63 }}
{{- fail (printf "zones.names: the Service %s would exceed 63 characters; use a shorter release name" $service) }}
{{- end }}
{{- end }}

{{- if include "aquifer.readsNodes" . }}
{{- $account := include "aquifer.name" (list . "broker") }}
{{- $role := printf "%s:%s" .Release.Namespace $account }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "aquifer.metadata" (list . "broker") | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: {{ quote $role }}}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: {{ quote $role }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ quote $role }}}
subjects:
  - {kind: ServiceAccount, name: {{ quote $account }}, namespace: {{ quote .Release.Namespace }}}
{{- end }}
