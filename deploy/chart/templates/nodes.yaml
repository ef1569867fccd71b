# Outside the pods' template, so that a change of `replicas` restarts no node.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "jeton.name" . }}-bootstrap
  {{- include "jeton.metadata" . | nindent 2 }}
data:
  expect: {{ include "jeton.bootstrap_expect" . | quote }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "jeton.name" . }}
  labels:
    {{- include "jeton.labels" . | nindent 4 }}
  annotations:
    {{- merge (dict "checksum/pod" (include "jeton.pod_checksum" .)) (.Values.annotations | default dict) | toYaml | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ include "jeton.name" . }}-peers
  # Readiness requires a majority, so pods must start in parallel. Upgrades still replace one pod at
  # a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "jeton.selector" . | nindent 6 }}
  template:
    {{- include "jeton.pod" . | nindent 4 }}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels:
          {{- include "jeton.selector" . | nindent 10 }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.class }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
