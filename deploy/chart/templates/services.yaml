# The entry point for clients. The node that responds returns the addresses of all nodes.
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
# Provides the nodes' DNS names and the SRV records for discovery. Discovery happens before the
# cluster forms, so the records include nodes that are not ready.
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
