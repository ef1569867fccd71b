{{- /*
Before an upgrade restarts any node, a copy of the new pod runs `jeton config check`. The upgrade's
other objects don't exist yet, so the copy uses neither the ConfigMap nor a new service account.
*/}}
{{- $installed := include "jeton.installed" . | fromJson }}
{{- $restarts := ne (dig "metadata" "annotations" "checksum/pod" "" $installed) (include "jeton.pod_checksum" .) }}
{{- if and (dig "status" "readyReplicas" 0 $installed) $restarts (not (has "settings" .Values.skip_checks)) }}
{{- $pod := include "jeton.pod" . | fromYaml }}
{{- $container := first $pod.spec.containers }}
{{- range $container.env }}
{{- if and (eq .name "JETON_BOOTSTRAP_EXPECT") .valueFrom }}
{{- $_ := set (unset . "valueFrom") "value" (include "jeton.bootstrap_expect" $) }}
{{- end }}
{{- end }}
{{- /* A node ignores an unknown variable, but not an unknown flag. So new settings are flags, too. */}}
{{- $command := list "jeton" "config" "check" }}
{{- $known := list }}
{{- range (first $installed.spec.template.spec.containers).env }}
{{- $known = append $known .name }}
{{- end }}
{{- range $key, $_ := .Values.settings }}
{{- if not (has (printf "JETON_%s" (upper $key)) $known) }}
{{- $command = append $command (printf "--%s=$(JETON_%s)" (replace "_" "-" $key) (upper $key)) }}
{{- end }}
{{- end }}
{{- $account := $pod.spec.serviceAccountName | default "default" }}
{{- if (.Values.service_account).create }}
{{- $account = $installed.spec.template.spec.serviceAccountName | default "default" }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "jeton.name" . }}-check
  labels:
    {{- include "jeton.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    {{- with .Values.annotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 280
  ttlSecondsAfterFinished: 86400
  template:
    # No service may select this pod, and the proxy of a service mesh would keep it from ending.
    metadata:
      labels:
        {{- merge (dict "app.kubernetes.io/name" "jeton-check" "sidecar.istio.io/inject" "false") $pod.metadata.labels | toYaml | nindent 8 }}
      annotations:
        {{- merge (dict "linkerd.io/inject" "disabled") ($pod.metadata.annotations | default dict) | toYaml | nindent 8 }}
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $account }}
      {{- omit $pod.spec "affinity" "containers" "serviceAccountName" "topologySpreadConstraints" "volumes" | toYaml | nindent 6 }}
      containers:
        - command: {{ toJson $command }}
          {{- pick $container "name" "image" "imagePullPolicy" "env" "envFrom" "securityContext" "volumeMounts" | toYaml | nindent 10 }}
          resources:
            limits: { cpu: 250m, memory: 128Mi }
      volumes:
        - name: data
          emptyDir: {}
        {{- with $pod.spec.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end }}
