{{/* The properties of a read replica's brokers that differ from those of others. Takes $. */}}
{{- define "aquifer.replicaProperties" -}}
{{- $replica := .Values.readReplica -}}
aquifer.read.replica.of: {{ quote $replica.of }}
aquifer.read.replica.topics: {{ $replica.topics | default ".*" | quote }}
aquifer.manager.endpoints: {{ quote $replica.manager }}
min.insync.replicas: 1
{{- range $service := list "metadata" "storage" }}
remote.log.{{ $service }}.endpoints: {{ get $replica $service | quote }}
{{- if $replica.existingSecret }}
remote.log.{{ $service }}.token.file: /etc/aquifer/source/token
remote.log.{{ $service }}.tls.ca.file: /etc/aquifer/source/ca.crt
remote.log.{{ $service }}.tls.server.name: {{ $replica.serverName | default "aquifer" | quote }}
{{- if $replica.clientAuth }}
remote.log.{{ $service }}.tls.certificate.file: /etc/aquifer/source/tls.crt
remote.log.{{ $service }}.tls.key.file: /etc/aquifer/source/tls.key
{{- end }}
{{- end }}
{{- end }}
{{- end }}
