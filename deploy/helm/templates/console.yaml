{{- if include "aquifer.hasConsole" . }}
{{- $console := list . "console" }}
{{- $own := include "aquifer.values" $console | fromJson }}
{{- $security := .Values.security }}
{{- $port := include "aquifer.port" $console }}
{{- $scheme := empty $own.tlsSecret | ternary "http" "https" }}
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
    - {name: {{ $scheme }}, port: {{ $port }}, appProtocol: {{ $scheme }}}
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
          args:
            - console
            {{- if $own.tlsSecret }}
            # As options, because an image of 0.7.0 would ignore their variables and serve plain HTTP.
            - --https-certificate=/etc/aquifer/https/tls.crt
            - --https-key=/etc/aquifer/https/tls.key
            {{- end }}
          ports:
            - {name: {{ $scheme }}, containerPort: {{ $port }}}
          # /healthz does not depend on the services: the console must stay up to report their outage.
          {{- range $probe, $failures := dict "startupProbe" 30 "livenessProbe" 6 "readinessProbe" 3 }}
          {{ $probe }}:
            {{- if eq (include "aquifer.consoleHost" $) "0.0.0.0" }}
            httpGet: {path: /healthz, port: {{ $scheme }}, scheme: {{ upper $scheme }}}
            {{- else }}
            exec: {command: [aquifer-ready, "127.0.0.1:{{ $port }}"]}
            {{- end }}
            timeoutSeconds: 5
            failureThreshold: {{ $failures }}
          {{- end }}
          env: {{- include "aquifer.env" (list . (include "aquifer.settings.console" .) "console") | nindent 12 }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- if $own.tlsSecret }}
            - {name: https, mountPath: /etc/aquifer/https, readOnly: true}
            {{- end }}
            {{- if $security.enabled }}
            - {name: credentials, mountPath: /etc/aquifer/credentials, readOnly: true}
            - {name: tls, mountPath: /etc/aquifer/tls, readOnly: true}
            {{- end }}
            {{- with $own.volumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- with $own.tlsSecret }}
        - {name: https, secret: {secretName: {{ quote . }}}}
        {{- end }}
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
