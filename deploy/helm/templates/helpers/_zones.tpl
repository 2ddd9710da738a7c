{{/* Zones. Each has a component `storage-ZONE`, and brokers learn theirs when they start. */}}

{{/* The zones' names, separated by spaces. Takes $. */}}
{{- define "aquifer.zones" -}}
{{ (.Values.zones).names | default list | join " " }}
{{- end }}

{{/* The zone of a component `storage-ZONE`, otherwise empty. Takes (list $ COMPONENT). */}}
{{- define "aquifer.zoneOf" -}}
{{ if hasPrefix "storage-" (last .) }}{{ trimPrefix "storage-" (last .) }}{{ end }}
{{- end }}

{{/* The addresses of all storage replicas, separated by commas. A caller prefers those of its zone. Takes $. */}}
{{- define "aquifer.storageAddresses" -}}
{{ include "aquifer.address" (list . "storage") }}
{{- range (.Values.zones).names }},{{ include "aquifer.address" (list $ (print "storage-" .)) }}{{ end }}
{{- end }}

{{/* Not empty if brokers read the zone from their node. Kubernetes copies it to pods since 1.35. Takes $. */}}
{{- define "aquifer.readsNodes" -}}
{{- $source := (.Values.zones).source | default "auto" -}}
{{- $isOld := semverCompare "<1.35.0-0" .Capabilities.KubeVersion.Version -}}
{{ if and .Values.broker.enabled (include "aquifer.zones" .) (or (eq $source "node") (and (eq $source "auto") $isOld)) }}true{{ end }}
{{- end }}

{{/* The init container that reads the node. Only it gets a token. Takes (list $ COMPONENT). */}}
{{- define "aquifer.zoneContainer" -}}
- name: zone
  {{- include "aquifer.container" . | nindent 2 }}
  command:
    {{- include "aquifer.init" . | nindent 4 }}
    - python
    - -c
    - | {{- (first .).Files.Get "files/node_zone.py" | trim | nindent 6 }}
  args: [$(NODE_NAME), /etc/aquifer/kubernetes, /etc/aquifer/zone/name]
  env:
    - name: NODE_NAME
      valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
  volumeMounts:
    - {name: kubernetes, mountPath: /etc/aquifer/kubernetes, readOnly: true}
    - {name: zone, mountPath: /etc/aquifer/zone}
{{- end }}

{{- define "aquifer.zoneVolumes" -}}
- {name: zone, emptyDir: {}}
- name: kubernetes
  projected:
    sources:
      - serviceAccountToken: {path: token}
      - configMap: {name: kube-root-ca.crt}
{{- end }}

{{/* The part of a broker's start script that sees to $(POD_ZONE) in its arguments. Takes $. */}}
{{- define "aquifer.zoneScript" -}}
{{- if include "aquifer.readsNodes" . -}}
read -r zone < /etc/aquifer/zone/name || exit
placeholder='$(POD_ZONE)'
set -- "${@//"$placeholder"/$zone}"
{{- else -}}
: "${POD_ZONE:?the pod has no label topology.kubernetes.io/zone; set zones.source=node}"
{{- end -}}
{{- end }}
