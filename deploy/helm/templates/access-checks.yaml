{{- /* Refuses ports without security, which the processes would refuse only after the migration has run. Renders nothing.
Helm renders in reverse order of the names, so more specific errors come first. */}}
{{- if not .Values.privateNetwork }}
{{- $statement := "or set privateNetwork=true if you trust every pod and host that can reach this release" }}
{{- if not .Values.security.enabled }}
{{- fail (printf "with security.enabled=false, any pod could read and delete all data; set security.enabled=true, %s" $statement) }}
{{- end }}

{{- if and (include "aquifer.hasConsole" .) (.Values.console).allowedHosts (not (.Values.console).tlsSecret) }}
{{- fail (printf "the hosts of console.allowedHosts would send tokens to the console over plain HTTP; set console.tlsSecret, %s" $statement) }}
{{- end }}

{{- range $name := include "aquifer.components" . | splitList " " }}
{{- $component := list $ $name }}
{{- range $key, $value := (include "aquifer.values" $component | fromJson).env }}
{{- if and (hasSuffix "_GRPC__AUTH__ENFORCE" $key) (has (toString $value | lower) (list "false" "f" "no" "n" "off" "0")) }}
{{- fail (printf "with %s=false, any pod could read and delete all data; remove it, %s" $key $statement) }}
{{- end }}
{{- end }}

{{- if eq (include "aquifer.program" $component) "broker" }}
{{- $split := include "aquifer.brokerProperties" $component | fromJson }}
{{- $properties := merge $split.overrides $split.file }}
{{- if eq (get $properties "aquifer.auth.enforce" | lower) "false" }}
{{- fail (printf "with aquifer.auth.enforce=false, any pod could read the brokers' logs; remove it, %s" $statement) }}
{{- end }}
{{- $protocols := dict }}
{{- range get $properties "listener.security.protocol.map" | nospace | upper | splitList "," }}
{{- $_ := set $protocols (splitList ":" . | first) (splitList ":" . | last) }}
{{- end }}
{{- $controllers := get $properties "controller.listener.names" | nospace | upper | splitList "," }}
{{- $loopback := `://(127\.[\d.]+|localhost|\[::1\])(:|/|$)` }}
{{- range $listener := get $properties "listeners" | nospace | splitList "," | compact }}
{{- $own := splitList ":" $listener | first | upper }}
{{- $protocol := get $protocols $own | default $own }}
{{- $clientAuth := get $properties (printf "listener.name.%s.ssl.client.auth" (lower $own)) | default (get $properties "ssl.client.auth") }}
{{- $isSecure := or (eq $protocol "SASL_SSL") (and (eq $protocol "SSL") (eq $clientAuth "required")) }}
{{- if not (or $isSecure (has $own $controllers) (regexMatch $loopback $listener)) }}
{{- fail (printf "the brokers' listener %s would serve any pod without TLS or a login; give it SASL_SSL, or SSL with ssl.client.auth=required, %s" $listener $statement) }}
{{- end }}
{{- end }}
{{- range $key, $url := $properties }}
{{- if and (hasSuffix "sasl.oauthbearer.jwks.endpoint.url" $key) (hasPrefix "http://" $url) (not (regexMatch $loopback $url)) }}
{{- fail (printf "whoever alters the traffic to %s could sign in as anyone; use https, %s" $url $statement) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
