# Where clients begin. Whoever answers tells them the addresses of all nodes.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "jeton.name" . }}
  labels:
    {{- include "jeton.labels" . | nindent 4 }}
  {{- with merge (dict) .Values.service.annotations .Values.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "jeton.selector" . | nindent 4 }}
  ports:
    - name: client
      port: 7401
      targetPort: client
---
# Names for the nodes, and the SRV records by which they find each other. That has to work before
# there is a cluster, so also while no node is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "jeton.name" . }}-peers
  {{- include "jeton.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "jeton.selector" . | nindent 4 }}
  ports:
    - name: peer
      port: 7402
      targetPort: peer
