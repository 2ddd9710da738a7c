{{- if .Values.migration.enabled }}
{{- $migration := list . "migration" }}
{{- $own := .Values.metadata }}
{{- with .Values.database.dsn }}
---
# Hooks run before the release's own Secrets are created or updated.
apiVersion: v1
kind: Secret
metadata: {{- include "aquifer.metadata" $migration | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  {{ quote $.Values.database.secretKey }}: {{ b64enc . | quote }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata: {{- include "aquifer.metadata" $migration | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # A migration that cannot get a table lock exits, and resumes on the next attempt.
  backoffLimit: 6
  template:
    metadata:
      labels: {{- merge (include "aquifer.selector" $migration | fromYaml) ($own.podLabels | default dict) | toYaml | nindent 8 }}
    spec:
      {{- include "aquifer.podOptions" (list . "metadata") | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: migration
          {{- include "aquifer.container" (list . "metadata") | nindent 10 }}
          args: [migrate]
          env: {{- include "aquifer.env" (list . (include "aquifer.dsn" $migration) "metadata") | nindent 12 }}
          volumeMounts: {{ include "aquifer.metadataVolumes" (list . "volumeMounts") }}
      volumes: {{ include "aquifer.metadataVolumes" (list . "volumes") }}
{{- end }}
