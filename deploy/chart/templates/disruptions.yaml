# Drain one node at a time, and only while the other nodes are ready.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "jeton.name" . }}
  {{- include "jeton.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "jeton.selector" . | nindent 6 }}
