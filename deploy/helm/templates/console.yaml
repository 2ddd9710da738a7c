{{- if include "aquifer.hasConsole" . }}
{{- $console := list . "console" }}
{{- $own := include "aquifer.values" $console | fromJson }}
{{- $security := .Values.security }}
{{- with $security.existingSecret }}
{{- with (lookup "v1" "Secret" $.Release.Namespace .).data }}
{{- if not (hasKey . "viewer.token") }}
{{- fail (printf "the Secret %s needs viewer.token for the console; add it and its line in identities, or set console.enabled=false" $security.existingSecret) }}
{{- end }}
{{- end }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata: {{- include "aquifer.metadata" $console | nindent 2 }}
spec:
  selector: {{- include "aquifer.selector" $console | nindent 4 }}
  ports:
    - {name: http, port: {{ include "aquifer.port" $console }}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "aquifer.metadata" $console | nindent 2 }}
spec:
  # Sign-ins are kept in the pod's memory.
  replicas: 1
  selector:
    matchLabels: {{- include "aquifer.selector" $console | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "aquifer.selector" $console | fromYaml) ($own.podLabels | default dict) | toYaml | nindent 8 }}
      annotations: {{- include "aquifer.podAnnotations" (list $own.podAnnotations (list "tmp")) | nindent 8 }}
    spec:
      {{- include "aquifer.podOptions" $console | nindent 6 }}
      {{- with pick $own "affinity" "topologySpreadConstraints" }}{{ toYaml . | nindent 6 }}{{ end }}
      containers:
        - name: console
          {{- include "aquifer.container" $console | nindent 10 }}
          args: [console]
          ports:
            - {name: http, containerPort: {{ include "aquifer.port" $console }}}
          # /healthz does not depend on the services: the console must stay up to report their outage.
          {{- range $probe, $failures := dict "startupProbe" 30 "livenessProbe" 6 "readinessProbe" 3 }}
          {{ $probe }}:
            httpGet: {path: /healthz, port: http}
            timeoutSeconds: 5
            failureThreshold: {{ $failures }}
          {{- end }}
          env: {{- include "aquifer.env" (list . (include "aquifer.settings.console" .) "console") | nindent 12 }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- if $security.enabled }}
            - {name: credentials, mountPath: /etc/aquifer/credentials, readOnly: true}
            - {name: tls, mountPath: /etc/aquifer/tls, readOnly: true}
            {{- end }}
            {{- with $own.volumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- if $security.enabled }}
        - name: tls
          secret:
            secretName: {{ include "aquifer.tlsSecret" . | quote }}
            {{- if not .Values.tls.clientAuth }}
            items: [{key: ca.crt, path: ca.crt}]
            {{- end }}
        - name: credentials
          secret:
            secretName: {{ include "aquifer.credentialsSecret" . | quote }}
            items: [{key: viewer.token, path: token}]
        {{- end }}
        {{- with $own.volumes }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
