{{- if .Values.monitor.enabled }}
# Prometheus scrapes every node, including nodes that are not ready.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "jeton.name" . }}
  labels:
    {{- include "jeton.labels" . | nindent 4 }}
    {{- with .Values.monitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- with .Values.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "jeton.selector" . | nindent 6 }}
  endpoints:
    # Only the service that clients call has this port.
    - port: client
      interval: {{ .Values.monitor.interval }}
      {{- with .Values.monitor.api_key }}
      authorization:
        credentials:
          {{- toYaml . | nindent 10 }}
      {{- end }}
      {{- if ne .Values.settings.client_tls "off" }}
      scheme: https
      tlsConfig:
        # Prometheus scrapes pods by IP address, but the certificates contain their DNS names.
        serverName: {{ include "jeton.name" . }}-0.{{ include "jeton.peers" . }}
        ca:
          secret:
            name: {{ .Values.client_tls_secret }}
            key: ca.crt
      {{- end }}
      relabelings:
        # The alerts treat all nodes with the same `job` label as one cluster.
        - targetLabel: job
          replacement: {{ .Release.Namespace }}/{{ include "jeton.name" . }}
{{- end }}
