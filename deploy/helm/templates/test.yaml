{{- /* `helm test` writes and reads a record, or an object if there are no brokers. A read replica takes neither, and checks its status. */}}
{{- $console := list . "console" }}
{{- $own := include "aquifer.values" $console | fromJson }}
{{- $secure := .Values.security.enabled }}
{{- $isReplica := (.Values.readReplica).of }}
{{- $writesRecord := and .Values.broker.enabled (not $isReplica) }}
apiVersion: v1
kind: Pod
metadata: {{- include "aquifer.metadata" (list . "test") | nindent 2 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  {{- include "aquifer.podOptions" $console | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: test
      {{- include "aquifer.container" $console | nindent 6 }}
      {{- if $writesRecord }}
      command:
        {{- include "aquifer.init" . | nindent 8 }}
        - python
        - -c
        - | {{- .Files.Get "files/round_trip.py" | trim | nindent 10 }}
      args:
        - {{ include "aquifer.address" (list . "bootstrap") }}
        {{- if $secure }}
        - /etc/aquifer/credentials/users.properties
        - /etc/aquifer/tls/ca.crt
        {{- end }}
      {{- else }}
      args: {{ $isReplica | empty | ternary "[store, check]" "[status]" }}
      {{- end }}
      env: {{- include "aquifer.env" (list . (include "aquifer.settings.console" .) "console") | nindent 8 }}
      volumeMounts:
        - {name: tmp, mountPath: /tmp}
        {{- if $secure }}
        - {name: credentials, mountPath: /etc/aquifer/credentials, readOnly: true}
        - {name: tls, mountPath: /etc/aquifer/tls, readOnly: true}
        {{- end }}
        {{- with $own.volumeMounts }}{{ toYaml . | nindent 8 }}{{ end }}
  volumes:
    - {name: tmp, emptyDir: {}}
    {{- if $secure }}
    - name: tls
      secret:
        secretName: {{ include "aquifer.tlsSecret" . | quote }}
        {{- if not .Values.tls.clientAuth }}
        items: [{key: ca.crt, path: ca.crt}]
        {{- end }}
    - name: credentials
      secret:
        secretName: {{ include "aquifer.credentialsSecret" . | quote }}
        # Without the key, the test fails with the file's name instead of waiting for it.
        optional: true
        items: [{{ $writesRecord | ternary "{key: users.properties, path: users.properties}" "{key: operator.token, path: token}" }}]
    {{- end }}
    {{- with $own.volumes }}{{ toYaml . | nindent 4 }}{{ end }}
