{{- $security := .Values.security }}
{{- if and (not $security.enabled) (or $security.existingSecret $security.identities .Values.tls.existingSecret .Values.tls.clientAuth) }}
{{- fail "security.existingSecret, security.identities and the tls values need security.enabled=true" }}
{{- end }}
{{- if and $security.existingSecret $security.identities }}
{{- fail "move security.identities into the identities key of security.existingSecret" }}
{{- end }}
{{- if and .Values.tls.clientAuth (not .Values.tls.existingSecret) }}
{{- fail "tls.clientAuth needs tls.existingSecret: the generated CA cannot issue client certificates" }}
{{- end }}
{{- if and (contains " cert:" (join "\n" $security.identities)) (not .Values.tls.clientAuth) }}
{{- fail "cert: lines in security.identities need tls.clientAuth=true" }}
{{- end }}

{{- if and $security.existingSecret (include "aquifer.deployed" (list . "coordinator")) }}
{{- with (lookup "v1" "Secret" .Release.Namespace $security.existingSecret).data }}
{{- if not (and (hasKey . "coordinator.token") (get . "identities" | b64dec | regexMatch `(?im)^[ \t]*[^#\s]+[ \t]+coordinator[ \t]`)) }}
{{- fail (printf "the Secret %s needs coordinator.token, and a line with the role coordinator in identities; add them once all other pods are upgraded, and set coordinator.enabled=false until then" $security.existingSecret) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Generated Secrets outlive the release, as its volumes do. An upgrade or a new installation reads them. */}}
{{- if and $security.enabled (not .Values.tls.existingSecret) }}
{{- $data := (lookup "v1" "Secret" .Release.Namespace (include "aquifer.tlsSecret" .)).data }}
{{- $external := .Values.externalClients | default dict }}
{{- $externalName := and $external.domain (not $external.tlsSecret) (print "*." $external.domain) }}
{{- if $data }}
{{- /* Helm cannot parse a certificate. In DER, a DNS name is the byte 0x82, its length and its text. */}}
{{- $der := regexReplaceAll `-----[A-Z ]+-----|\s` (get $data "tls.crt" | b64dec | splitList "-----END" | first) "" | b64dec }}
{{- range $value, $name := dict "tls.serverName" .Values.tls.serverName "clusterDomain" (include "aquifer.host" (list . "storage")) }}
{{- if not (contains (ge (len $name) 128 | ternary $name (printf "\x82%c%s" (len $name) $name)) $der) }}
{{- fail (printf "the generated certificate does not name %s; keep the previous %s, or supply a certificate with tls.existingSecret" $name $value) }}
{{- end }}
{{- end }}
{{- if and $externalName (not (contains (printf "\x82%c%s" (len $externalName) $externalName) $der)) }}
{{- fail (printf "the generated certificate does not name %s; supply one that does with externalClients.tlsSecret" $externalName) }}
{{- end }}
{{- else }}
{{- $names := list .Values.tls.serverName "localhost" $externalName | compact }}
{{- range $component := list "storage" "metadata" "manager" "coordinator" "broker" "bootstrap" }}
{{- $name := include "aquifer.name" (list $ $component) }}
{{- $qualified := printf "%s.%s" $name $.Release.Namespace }}
{{- $host := include "aquifer.host" (list $ $component) }}
{{- $names = concat $names (list $name $qualified (print $qualified ".svc") $host (print "*." $host)) }}
{{- end }}
{{- $ca := genCAWithKey "Aquifer CA" 3650 (genPrivateKey "ecdsa") }}
{{- $pair := genSignedCertWithKey "aquifer" (list "127.0.0.1") $names 3650 $ca (genPrivateKey "ecdsa") }}
{{- $data = dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $pair.Cert) "tls.key" (b64enc $pair.Key) }}
{{- end }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata: {{- include "aquifer.metadata" (list . "tls") | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
data: {{- toYaml $data | nindent 2 }}
{{- end }}

{{- if and $security.enabled (not $security.existingSecret) }}
{{- $data := (lookup "v1" "Secret" .Release.Namespace (include "aquifer.credentialsSecret" .)).data | default dict }}
{{- $identities := list }}
{{- range $name, $role := dict "broker" "broker" "manager" "manager" "storage" "manager" "operator" "operator" "viewer" "viewer" }}
{{- $token := get $data (print $name ".token") | b64dec | trim | default (randAlphaNum 48) }}
{{- $_ := set $data (print $name ".token") (b64enc $token) }}
{{- $identities = append $identities (printf "%s %s sha256:%s" $name $role (sha256sum $token)) }}
{{- end }}
{{- $users := list }}
{{- range $name := list "admin" "broker" "manager" }}
{{- $password := get $data (print $name ".password") | b64dec | trim | default (randAlphaNum 48) }}
{{- $_ := set $data (print $name ".password") (b64enc $password) }}
{{- $users = append $users (printf "%s=%s" $name $password) }}
{{- end }}
{{- $identities = concat $identities $security.identities }}
{{- $_ := set $data "identities" (join "\n" $identities | b64enc) }}
{{- /* Coordinators call only storage and metadata, so only those services get this list. */}}
{{- $token := get $data "coordinator.token" | b64dec | trim | default (randAlphaNum 48) }}
{{- $_ := set $data "coordinator.token" (b64enc $token) }}
{{- $identities = append $identities (printf "coordinator coordinator sha256:%s" (sha256sum $token)) }}
{{- $_ := set $data "identities-with-coordinator" (join "\n" $identities | b64enc) }}
{{- $_ := set $data "users.properties" (join "\n" $users | b64enc) }}
---
apiVersion: v1
kind: Secret
metadata: {{- include "aquifer.metadata" (list . "credentials") | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
data: {{- toYaml $data | nindent 2 }}
{{- end }}
