{{- /*
Makes no object, but refuses an upgrade that would stop pods which the cluster can't spare.

Kubernetes restarts pods from the highest number down, and waits for each. It ignores the disruption
budget and all lower pods. So a pod that is down is a danger only below one that serves, and an
upgrade that repairs the highest pod, or a cluster that is down, passes.
*/}}
{{- $installed := include "jeton.installed" . | fromJson }}
{{- $replicas := int .Values.replicas }}
{{- if and $installed $replicas (not (has "pods" .Values.skip_checks)) }}
{{- $restarts := ne (dig "metadata" "annotations" "checksum/pod" "" $installed) (include "jeton.pod_checksum" .) }}
{{- $down := "" }}
{{- range $number := until (int $installed.spec.replicas) }}
  {{- $name := printf "%s-%d" $installed.metadata.name $number }}
  {{- $pod := lookup "v1" "Pod" $.Release.Namespace $name }}
  {{- $ready := false }}
  {{- range dig "status" "conditions" list $pod }}
    {{- if and (eq .type "Ready") (eq .status "True") (not $pod.metadata.deletionTimestamp) }}
      {{- $ready = true }}
    {{- end }}
  {{- end }}
  {{- if not $ready }}
    {{- $down = $name }}
  {{- else if ge $number $replicas }}
    {{- fail (printf "replicas is %d, but the pod %s still serves. The cluster could lose its majority without it. Remove its node with `jeton cluster remove`, wait until the pod is not ready, and upgrade again." $replicas $name) }}
  {{- else if and $restarts $down }}
    {{- fail (printf "the pod %s is not ready, and this upgrade would restart %s. The cluster could lose its majority. Repair %s first, or accept an outage with --set 'skip_checks={pods}'." $down $name $down) }}
  {{- end }}
{{- end }}
{{- end }}
