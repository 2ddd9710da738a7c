{{- $inputs := dict "storage" .Values.s3 "metadata" .Values.database }}
{{- $addCoordinator := and (include "aquifer.deployed" (list . "coordinator")) (not .Values.security.existingSecret) }}
{{- $zones := include "aquifer.zones" . | splitList " " | compact }}
{{- range $name := include "aquifer.components" . | splitList " " }}
{{- $component := list $ $name }}
{{- $own := include "aquifer.values" $component | fromJson }}
{{- range $key := eq $name "metadata" | ternary (list "volumes" "volumeMounts") list }}
{{- $_ := include "aquifer.metadataVolumes" (list $ $key) | fromJsonArray | set $own $key }}
{{- end }}
{{- $program := include "aquifer.program" $component }}
{{- $stateful := eq (include "aquifer.kind" $component) "StatefulSet" }}
{{- $broker := eq $program "broker" }}
{{- $readinessPort := include "aquifer.readinessPort" $component }}
{{- $stateless := include "aquifer.isStateless" $component }}
{{- $replicas := include "aquifer.replicas" $component | fromJson }}
{{- $external := ternary ($.Values.externalClients | default dict) dict $broker }}
{{- $providerSecret := and $broker ($.Values.security.oauth).caSecret }}
{{- $dnsWaitSeconds := eq $name "named" | ternary (int $.Values.broker.minReadySeconds) 0 }}
{{- $readsNode := and $broker (include "aquifer.readsNodes" $) }}
{{- $sourceSecret := and $broker ($.Values.readReplica).existingSecret }}
{{- $gcsSecret := and (eq $program "storage") ($.Values.gcs).existingSecret }}
{{- /* Clients find these pods in DNS, and budgets do not wait for minReadySeconds. */}}
{{- $lingerSeconds := has $program (list "storage" "metadata") | ternary (int $own.minReadySeconds) 0 }}
{{- $isrWaitSeconds := 0 }}
{{- if eq $name "broker" }}
{{- $waitMs := get (include "aquifer.brokerProperties" $component | fromJson).file "aquifer.shutdown.isr.wait.ms" }}
{{- $isrWaitSeconds = div (add (int64 $waitMs) 999) 1000 }}
{{- end }}
{{- $arguments := "" }}
{{- if $broker }}
{{- $_ := set $inputs $program (include "aquifer.serverProperties" $component) }}
{{- $arguments = include "aquifer.brokerArguments" $component }}
{{- end }}
---
apiVersion: apps/v1
kind: {{ include "aquifer.kind" $component }}
metadata: {{- include "aquifer.metadata" $component | nindent 2 }}
  annotations:
    aquifer/replicas: {{ quote $replicas.value }}
spec:
  {{- with $replicas.count }}
  replicas: {{ . }}
  {{- end }}
  minReadySeconds: {{ int $own.minReadySeconds }}
  selector:
    matchLabels: {{- include "aquifer.selector" $component | nindent 6 }}
  {{- if $stateful }}
  serviceName: {{ include "aquifer.name" (list $ $program) }}
  # OrderedReady would create no pod behind one that cannot start, and after a metadata rebuild brokers wait for each other.
  podManagementPolicy: Parallel
  {{- if not $stateless }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $own.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ $own.persistence.size }}}
  {{- end }}
  {{- else }}
  strategy:
    {{- if and (eq $name "coordinator") (gt (int $replicas.count) 1) }}
    # A topic that is created beside an extra pod would keep a shard for it.
    rollingUpdate: {maxUnavailable: 1, maxSurge: 0}
    {{- else }}
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
    {{- end }}
  {{- end }}
  template:
    metadata:
      labels: {{- merge (include "aquifer.selector" $component | fromYaml) ($own.podLabels | default dict) | toYaml | nindent 8 }}
      annotations:
        # Restarts the pods when the chart's Secret or ConfigMap changes.
        checksum/config: {{ get $inputs $program | toJson | sha256sum | quote }}
        {{- $scratch := list "tmp" (and $stateless "data") (and $readsNode "zone") }}
        {{- include "aquifer.podAnnotations" (list $own.podAnnotations $scratch) | nindent 8 }}
    spec:
      {{- include "aquifer.podOptions" $component | nindent 6 }}
      terminationGracePeriodSeconds: {{ add $own.terminationGracePeriodSeconds $lingerSeconds $isrWaitSeconds }}
      {{- if or (eq $program "storage") $readsNode }}
      serviceAccountName: {{ include "aquifer.name" (list $ $program) }}
      {{- end }}
      {{- $affinity := $own.affinity | default dict }}
      {{- if and $broker $zones (not (hasKey $affinity "nodeAffinity")) }}
      {{- $term := dict "matchExpressions" (list (dict "key" "topology.kubernetes.io/zone" "operator" "In" "values" $zones)) }}
      {{- $_ := set $affinity "nodeAffinity" (dict "requiredDuringSchedulingIgnoredDuringExecution" (dict "nodeSelectorTerms" (list $term))) }}
      {{- end }}
      {{- with $affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        {{- with $own.topologySpreadConstraints }}{{ toYaml . | nindent 8 }}
        {{- else }}
        {{- /* Not DoNotSchedule: with a zone down, a pod could not return to the zone of its volume. */}}
        {{- range list "kubernetes.io/hostname" (or $stateless $zones | empty | ternary "" "topology.kubernetes.io/zone") | compact }}
        - maxSkew: 1
          topologyKey: {{ . }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {{- include "aquifer.ownPods" $component | nindent 12 }}
        {{- end }}
        {{- end }}
      {{- if or $readsNode $dnsWaitSeconds }}
      initContainers:
        {{- if $readsNode }}{{ include "aquifer.zoneContainer" $component | nindent 8 }}{{ end }}
        {{- with $dnsWaitSeconds }}
        # A stateless broker gets partitions as soon as it starts, while DNS caches still hold the last pod's address.
        - name: dns-wait
          {{- include "aquifer.container" $component | nindent 10 }}
          command:
            {{- include "aquifer.init" . | nindent 12 }}
            - sleep
            - {{ quote . }}
        {{- end }}
      {{- end }}
      containers:
        - name: {{ $program }}
          {{- include "aquifer.container" $component | nindent 10 }}
          {{- include "aquifer.probes" $component | nindent 10 }}
          {{- with $lingerSeconds }}
          lifecycle:
            preStop: {exec: {command: [sleep, {{ quote . }}]}}
          {{- end }}
          ports:
            - {name: readiness, containerPort: {{ $readinessPort }}}
          {{- if not $broker }}
            - {name: grpc, containerPort: {{ include "aquifer.port" $component }}}
          {{- else }}
          {{- $ports := include "aquifer.brokerPorts" $component | fromJson }}
          {{- range $kind := list "grpc" "kafka" "replication" (and $external.domain "external") | compact }}
          {{- range include "aquifer.workers" $component | int | until }}
            - {name: {{ $kind }}{{ include "aquifer.portSuffix" . }}, containerPort: {{ get $ports $kind | add . }}}
          {{- end }}
          {{- end }}
          {{- if or (eq $name "stateless") $zones }}
          command:
            {{- include "aquifer.init" . | nindent 12 }}
            - bash
            - -c
            - |
              {{- if $zones }}{{ include "aquifer.zoneScript" $ | nindent 14 }}{{ end }}
              {{- ternary (include "aquifer.statelessScript" $) `exec aquifer-broker "$@"` (eq $name "stateless") | nindent 14 }}
            - aquifer-broker
          {{- end }}
          args: {{- $arguments | nindent 12 }}
          {{- end }}
          env:
            - {name: AQUIFER_READINESS_LISTEN, value: "0.0.0.0:{{ $readinessPort }}"}
            {{- if and $broker $stateful }}
            - name: POD_INDEX
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            {{- end }}
            {{- if or (has $name (list "coordinator" "stateless")) (contains "$(POD_IP)" $arguments) }}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            {{- end }}
            {{- $needsZone := or (not $broker) $zones (contains "$(POD_ZONE)" $arguments) }}
            {{- if and $needsZone (not $readsNode) }}
            # Kubernetes copies this label from the node since 1.35. Without it the variable is empty.
            - name: POD_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- end }}
            {{- if $broker }}
            {{- include "aquifer.env" (list $ "" $name) | nindent 12 }}
            {{- else }}
            {{- include "aquifer.env" (list $ (include "aquifer.settings" $component) $name) | nindent 12 }}
            {{- end }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- if or $stateful $stateless }}
            - {name: data, mountPath: /var/lib/aquifer/data}
            {{- end }}
            {{- if $broker }}
            - {name: config, mountPath: /etc/aquifer/config, readOnly: true}
            {{- end }}
            {{- if $readsNode }}
            - {name: zone, mountPath: /etc/aquifer/zone, readOnly: true}
            {{- end }}
            {{- if $external.tlsSecret }}
            - {name: external, mountPath: /etc/aquifer/external, readOnly: true}
            {{- end }}
            {{- if $sourceSecret }}
            - {name: source, mountPath: /etc/aquifer/source, readOnly: true}
            {{- end }}
            {{- if $providerSecret }}
            - {name: oauth, mountPath: /etc/aquifer/oauth, readOnly: true}
            {{- end }}
            {{- if eq $program "storage" }}
            - {name: login-key, mountPath: /etc/aquifer/login, readOnly: true}
            {{- end }}
            {{- if $gcsSecret }}
            - {name: gcs, mountPath: /etc/aquifer/gcs, readOnly: true}
            {{- end }}
            {{- if $.Values.security.enabled }}
            - {name: credentials, mountPath: /etc/aquifer/credentials, readOnly: true}
            - {name: tls, mountPath: /etc/aquifer/tls, readOnly: true}
            {{- end }}
            {{- with $own.volumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- if $stateless }}
        - {name: data, emptyDir: {{ toJson $own.scratch }}}
        {{- end }}
        {{- if $broker }}
        - {name: config, configMap: {name: {{ include "aquifer.name" $component }}}}
        {{- end }}
        {{- if $readsNode }}{{ include "aquifer.zoneVolumes" $ | nindent 8 }}{{ end }}
        {{- with $external.tlsSecret }}
        - {name: external, secret: {secretName: {{ quote . }}}}
        {{- end }}
        {{- with $sourceSecret }}
        - {name: source, secret: {secretName: {{ quote . }}}}
        {{- end }}
        {{- with $providerSecret }}
        - {name: oauth, secret: {secretName: {{ quote . }}, items: [{key: ca.crt, path: ca.crt}]}}
        {{- end }}
        {{- if eq $program "storage" }}
        - {name: login-key, secret: {secretName: {{ include "aquifer.loginKeySecret" $ | quote }}}}
        {{- end }}
        {{- with $gcsSecret }}
        - {name: gcs, secret: {secretName: {{ quote . }}, items: [{key: credentials.json, path: credentials.json}]}}
        {{- end }}
        {{- if $.Values.security.enabled }}
        - {name: tls, secret: {secretName: {{ include "aquifer.tlsSecret" $ | quote }}}}
        - name: credentials
          secret:
            secretName: {{ include "aquifer.credentialsSecret" $ | quote }}
            # A pod gets only its own token.
            items:
              - {key: identities{{ if and $addCoordinator (has $program (list "storage" "metadata")) }}-with-coordinator{{ end }}, path: identities}
              {{- if ne $name "metadata" }}
              - {key: {{ $program }}.token, path: token}
              {{- end }}
              {{- if $broker }}
              - {key: users.properties, path: users.properties}
              {{- end }}
        {{- end }}
        {{- with $own.volumes }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
