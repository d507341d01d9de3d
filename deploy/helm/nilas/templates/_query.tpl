{{/* Another name than the nodes', so that their Services and policies do not select these pods. */}}
{{- define "nilas.querySelector" -}}
app.kubernetes.io/name: nilas-query
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "nilas.queryMetadata" -}}
name: {{ include "nilas.name" . }}-query
namespace: {{ .Release.Namespace | quote }}
labels: {{- include "nilas.querySelector" . | nindent 2 }}
  app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{/* The nodes' configuration without what needs their volumes, and with the addresses of nilas-query. */}}
{{- define "nilas.queryConfig" -}}
{{- if not .Values.config.catalog -}}
  {{- fail "query.enabled needs a catalog: set config.catalog" -}}
{{- end -}}
{{- $scheme := empty .Values.tls.existingSecret | ternary "http" "https" -}}
{{- $node := printf "%s://%s.%s.svc:%v" $scheme (include "nilas.name" .) .Release.Namespace .Values.service.port -}}
{{- $managed := dict "listen" "0.0.0.0:9003" "node" $node "spill_path" "/var/cache/nilas" -}}
{{- $section := deepCopy (.Values.config.query | default dict) -}}
{{- range $key := keys $managed -}}
  {{- if hasKey $section $key -}}
    {{- fail (printf "remove config.query.%s: the chart sets it" $key) -}}
  {{- end -}}
{{- end -}}
{{- $config := set (omit .Values.config "cluster" "write_back") "query" (merge $section $managed) -}}
{{- $values := set (set (omit .Values "cluster") "config" $config) "persistence" dict -}}
{{- include "nilas.config" (dict "Values" $values "Release" .Release) -}}
{{- end -}}
