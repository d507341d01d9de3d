{{/* Not empty if an init container reads the zone from this label of the pod's host. */}}
{{- define "nilas.zoneLabel" -}}
{{- if and (include "nilas.clusterSecret" .) (.Values.cluster).zoneLabel -}}
  {{- if hasKey (.Values.config.cluster | default dict) "zone" -}}
    {{- fail "set either cluster.zoneLabel or config.cluster.zone, not both" -}}
  {{- end -}}
  {{- .Values.cluster.zoneLabel -}}
{{- end -}}
{{- end -}}

{{/* What keeps a Service's clients in their zone, as `annotations` or `spec`, depending on the version of Kubernetes. */}}
{{- define "nilas.zoneRouting" -}}
{{- if dig "preferSameZone" true .Values.service -}}
{{- if semverCompare ">=1.35.0-0" .Capabilities.KubeVersion.Version -}}
spec: {trafficDistribution: PreferSameZone}
{{- else if semverCompare ">=1.31.0-0" .Capabilities.KubeVersion.Version -}}
spec: {trafficDistribution: PreferClose}
{{- else -}}
annotations: {service.kubernetes.io/topology-mode: Auto}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* On hosts without the zone's label, the scheduler ignores all spread constraints, also the one for hosts. */}}
{{- define "nilas.defaultAffinity" -}}
podAntiAffinity:
  preferredDuringSchedulingIgnoredDuringExecution:
    - weight: 100
      podAffinityTerm:
        topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels: {{- include "nilas.selector" . | nindent 12 }}
{{- end -}}
