{{- if (.Values.service_account).create }}
# Used only for cloud IAM roles. The nodes never call the Kubernetes API.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Values.pod.serviceAccountName | default (include "jeton.name" .) }}
  labels:
    {{- include "jeton.labels" . | nindent 4 }}
  {{- with merge (dict) (.Values.service_account.annotations | default dict) .Values.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
