{{- /*
Off by default. Policies add up, so one that admits every caller would undo the operator's own
policy, and any other would lock existing callers out.
*/}}
{{- if (.Values.network_policy).enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "jeton.name" . }}
  {{- include "jeton.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "jeton.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 7401 }, { port: 7402 }]
      from:
        - podSelector:
            matchLabels:
              {{- include "jeton.selector" . | nindent 14 }}
    {{- with .Values.network_policy.callers }}
    - ports: [{ port: 7401 }]
      from:
        {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
