{{- $coordinator := list . "coordinator" }}
{{- $policy := (.Values.coordinator).networkPolicy | default dict }}
{{- if and $policy.from (not $policy.enabled) }}
{{- fail "coordinator.networkPolicy.from needs coordinator.networkPolicy.enabled=true" }}
{{- end }}
{{- if and $policy.enabled (include "aquifer.deployed" $coordinator) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "aquifer.metadata" $coordinator | nindent 2 }}
spec:
  podSelector: {{- include "aquifer.ownPods" $coordinator | nindent 4 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: {{ include "aquifer.port" $coordinator }}}]
      from:
        - podSelector:
            matchLabels: {{- include "aquifer.selector" (list . "broker") | nindent 14 }}
        {{- if include "aquifer.hasConsole" . }}
        - podSelector:
            matchLabels: {{- include "aquifer.selector" (list . "console") | nindent 14 }}
        {{- end }}
        {{- with $policy.from }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
