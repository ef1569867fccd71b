{{/* The pod of a node. Any change restarts all nodes, so nothing here depends on `replicas`. */}}
{{- define "jeton.pod" -}}
{{- $settings := .Values.settings }}
{{- $scheme := eq $settings.client_tls "require" | ternary "HTTPS" "HTTP" }}
{{- $before_stop := 3 -}}
metadata:
  labels:
    {{- include "jeton.selector" . | nindent 4 }}
    {{- with .Values.pod_labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- with .Values.pod_annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with omit .Values.pod "topologySpreadConstraints" "volumes" }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
  {{- if and (.Values.service_account).create (not .Values.pod.serviceAccountName) }}
  serviceAccountName: {{ include "jeton.name" . }}
  {{- end }}
  {{- with .Values.pod.topologySpreadConstraints }}
  topologySpreadConstraints:
    {{- range . }}
    {{- $selector := include "jeton.selector" $ | fromYaml }}
    - {{- merge (dict) . (dict "labelSelector" (dict "matchLabels" $selector)) | toYaml | nindent 6 }}
    {{- end }}
  {{- end }}
  # Time to drain, to hand leadership over and to write a last checkpoint.
  terminationGracePeriodSeconds: {{ add $before_stop (div (int64 $settings.drain_ms) 1000) 30 }}
  automountServiceAccountToken: false
  # They would be variables that begin as those of settings do.
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    {{- with .Values.user }}
    runAsUser: {{ int64 . }}
    runAsGroup: {{ int64 . }}
    fsGroup: {{ int64 . }}
    {{- end }}
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile:
      type: RuntimeDefault
  affinity:
    podAntiAffinity:
      {{- if eq .Values.anti_affinity "require" }}
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels:
              {{- include "jeton.selector" . | nindent 14 }}
      {{- end }}
      preferredDuringSchedulingIgnoredDuringExecution:
        {{- range $key := list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
        - weight: 50
          podAffinityTerm:
            topologyKey: {{ $key }}
            labelSelector:
              matchLabels:
                {{- include "jeton.selector" $ | nindent 16 }}
        {{- end }}
  containers:
    - name: jeton
      image: {{ required "set image to a container image of Jeton" .Values.image | quote }}
      command: [jeton, server]
      {{- with omit .Values.container "env" "volumeMounts" }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
      env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        {{- include "jeton.variables" . | trim | nindent 8 }}
        # For commands that are run in the pod: where they keep what comes from standard input, whom
        # they call, and who they are.
        - name: TMPDIR
          value: /var/lib/jeton
        - name: JETON_ENDPOINTS
          value: $(JETON_CLIENT_ADVERTISE)
        {{- if ne $settings.client_tls "off" }}
        - name: JETON_TLS_CA
          value: $(JETON_CLIENT_TLS_AUTHORITIES)
        - name: JETON_TLS_CERT
          value: $(JETON_CLIENT_TLS_CERTIFICATE)
        - name: JETON_TLS_KEY
          value: $(JETON_CLIENT_TLS_KEY)
        {{- end }}
        {{- with .Values.container.env }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        - name: client
          containerPort: 7401
        - name: peer
          containerPort: 7402
      # From the first moment on a node answers on /livez, however much it has to read.
      startupProbe:
        httpGet: &live
          path: /livez
          port: client
          scheme: {{ $scheme }}
        periodSeconds: 1
        timeoutSeconds: 5
        failureThreshold: 120
      livenessProbe:
        httpGet: *live
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 3
      # It fails only when a node has not served for seconds: there is nothing to wait for.
      readinessProbe:
        httpGet:
          path: /readyz
          port: client
          scheme: {{ $scheme }}
        periodSeconds: 2
        timeoutSeconds: 2
        failureThreshold: 1
      lifecycle:
        # Until no service leads here any more, the node serves.
        preStop:
          sleep:
            seconds: {{ $before_stop }}
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
      volumeMounts:
        - name: data
          mountPath: /var/lib/jeton
        {{- range $port := list "client" "peer" }}
        {{- if ne (get $settings (printf "%s_tls" $port)) "off" }}
        - name: {{ $port }}-tls
          mountPath: /etc/jeton/{{ $port }}
          readOnly: true
        {{- end }}
        {{- end }}
        {{- with .Values.container.volumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumes:
    {{- with .Values.pod.volumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    {{- range $port := list "client" "peer" }}
    {{- if ne (get $settings (printf "%s_tls" $port)) "off" }}
    {{- $secret := printf "%s_tls_secret" $port }}
    - name: {{ $port }}-tls
      secret:
        secretName: {{ required (printf "set %s, since settings.%s_tls is on" $secret $port) (get $.Values $secret) }}
        defaultMode: 0440
    {{- end }}
    {{- end }}
{{- end }}

{{/* Shows whether an upgrade restarts the nodes. */}}
{{- define "jeton.pod_checksum" -}}
{{ include "jeton.pod" . | fromYaml | toJson | sha256sum }}
{{- end }}
