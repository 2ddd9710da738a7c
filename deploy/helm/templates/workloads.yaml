{{- $inputs := dict "storage" .Values.s3 "metadata" .Values.database }}
{{- $addCoordinator := and (include "aquifer.deployed" (list . "coordinator")) (not .Values.security.existingSecret) }}
{{- range $name := include "aquifer.components" . | splitList " " }}
{{- $component := list $ $name }}
{{- $own := include "aquifer.values" $component | fromJson }}
{{- $program := include "aquifer.program" $component }}
{{- $stateful := has $name (list "manager" "broker") }}
{{- $broker := eq $program "broker" }}
{{- $stateless := eq $name "stateless" }}
{{- if $broker }}
{{- $_ := set $inputs $name (include "aquifer.serverProperties" $component) }}
{{- end }}
---
apiVersion: apps/v1
kind: {{ ternary "StatefulSet" "Deployment" $stateful }}
metadata: {{- include "aquifer.metadata" $component | nindent 2 }}
spec:
  replicas: {{ $own.replicas }}
  minReadySeconds: {{ dig "minReadySeconds" 10 $own }}
  selector:
    matchLabels: {{- include "aquifer.selector" $component | nindent 6 }}
  {{- if $stateful }}
  serviceName: {{ include "aquifer.name" $component }}
  # After a metadata rebuild, brokers wait for each other before they become ready.
  podManagementPolicy: Parallel
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $own.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ $own.persistence.size }}}
  {{- else }}
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  {{- end }}
  template:
    metadata:
      labels: {{- merge (include "aquifer.selector" $component | fromYaml) ($own.podLabels | default dict) | toYaml | nindent 8 }}
      annotations:
        # Restarts the pods when the chart's Secret or ConfigMap changes.
        checksum/config: {{ get $inputs $name | toJson | sha256sum | quote }}
        {{- with $own.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "aquifer.podOptions" $component | nindent 6 }}
      terminationGracePeriodSeconds: {{ $own.terminationGracePeriodSeconds }}
      {{- if eq $name "storage" }}
      serviceAccountName: {{ include "aquifer.name" $component }}
      {{- end }}
      {{- with $own.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        {{- with $own.topologySpreadConstraints }}{{ toYaml . | nindent 8 }}
        {{- else }}
        {{- range list "kubernetes.io/hostname" (ternary "topology.kubernetes.io/zone" "" $stateless) | compact }}
        - maxSkew: 1
          topologyKey: {{ . }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {{- include "aquifer.ownPods" $component | nindent 12 }}
        {{- end }}
        {{- end }}
      containers:
        - name: {{ $program }}
          {{- include "aquifer.container" $component | nindent 10 }}
          {{- include "aquifer.probes" $component | nindent 10 }}
          ports:
            - {name: grpc, containerPort: {{ include "aquifer.port" $component }}}
          {{- if $broker }}
            - {name: kafka, containerPort: 9092}
            - {name: replication, containerPort: 9091}
          {{- if $stateless }}
          command:
            - bash
            - -c
            - | {{- include "aquifer.statelessScript" $ | nindent 14 }}
            - aquifer-broker
          {{- end }}
          args: {{- include "aquifer.brokerArguments" $component | nindent 12 }}
          {{- end }}
          env:
            {{- if eq $name "broker" }}
            - name: POD_INDEX
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            {{- else if has $name (list "coordinator" "stateless") }}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            {{- end }}
            {{- if $broker }}
            {{- if include "aquifer.zonedRack" $component }}
            # Kubernetes copies this label from the node since 1.35. Without it the variable is empty.
            - name: POD_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- end }}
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
        {{- if $.Values.security.enabled }}
        - {name: tls, secret: {secretName: {{ include "aquifer.tlsSecret" $ | quote }}}}
        - name: credentials
          secret:
            secretName: {{ include "aquifer.credentialsSecret" $ | quote }}
            # A pod gets only its own token.
            items:
              - {key: identities{{ if and $addCoordinator (has $name (list "storage" "metadata")) }}-with-coordinator{{ end }}, path: identities}
              {{- if ne $name "metadata" }}
              - {key: {{ $program }}.token, path: token}
              {{- end }}
              {{- if $broker }}
              - {key: users.properties, path: users.properties}
              {{- end }}
        {{- end }}
        {{- with $own.volumes }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
