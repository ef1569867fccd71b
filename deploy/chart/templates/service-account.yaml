{{- if (.Values.service_account).create }}
# For roles in a cloud. The nodes never call Kubernetes.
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
