{{/*
The StatefulSet of this release as Kubernetes has it now, in JSON. It is empty before the first
installation, and for `helm template`. Kubernetes is asked only once.
*/}}
{{- define "jeton.installed" -}}
{{- if not (hasKey . "installed") }}
{{- $_ := set . "installed" dict }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $release := dig "spec" "selector" "matchLabels" "app.kubernetes.io/instance" "" . }}
{{- $chart := dig "metadata" "labels" "helm.sh/chart" "" . }}
{{- if and (eq $release $.Release.Name) (regexMatch (printf `^%s-\d+\.` $.Chart.Name) $chart) }}
{{- $_ := set $ "installed" . }}
{{- end }}
{{- end }}
{{- end }}
{{- toJson .installed }}
{{- end }}

{{/*
The name of the objects. It never changes, because pods with other names would get new volumes, and
form an empty cluster. Chart 0.1.0 used the release's name also as a dependency, and its volumes
outlive `helm uninstall`.
*/}}
{{- define "jeton.name" -}}
{{- $installed := include "jeton.installed" . | fromJson | dig "metadata" "name" "" }}
{{- $name := .Values.fullnameOverride | default $installed }}
{{- if and $installed (ne $name $installed) }}
{{- fail (printf "fullnameOverride is %s, but the nodes are installed as %s. Another name would start an empty cluster. Set fullnameOverride to %s." $name $installed $installed) }}
{{- end }}
{{- if and (not $name) (contains "/charts/" .Template.BasePath) }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" .Release.Name) }}
{{- if ne (dig "metadata" "labels" "app.kubernetes.io/name" "" $claim) "jeton" }}
{{- $name = printf "%s-%s" (trunc (sub 51 (len .Chart.Name) | int) .Release.Name) (kebabcase .Chart.Name) }}
{{- end }}
{{- end }}
{{- $name | default .Release.Name }}
{{- end }}

{{/* Selects the nodes' pods. It can't be changed later. The chart's name may be an alias. */}}
{{- define "jeton.selector" -}}
app.kubernetes.io/name: {{ eq (include "jeton.name" .) .Release.Name | ternary "jeton" .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "jeton.labels" -}}
{{ include "jeton.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- with .Values.labels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* The beginning of each object, behind its name. */}}
{{- define "jeton.metadata" -}}
labels:
  {{- include "jeton.labels" . | nindent 2 }}
{{- with .Values.annotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* The service that gives each pod a name, in full: SRV records are not looked for elsewhere. */}}
{{- define "jeton.peers" -}}
{{ include "jeton.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.cluster_domain }}
{{- end }}
