{{/* Templates for the optional processes. Their context also has `process`, which is "query" or "platform". */}}

{{/* Another name than the nodes', so that their Services and policies do not select these pods. */}}
{{- define "nilas.processSelector" -}}
app.kubernetes.io/name: nilas-{{ .process }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "nilas.processMetadata" -}}
name: {{ include "nilas.name" . }}-{{ .process }}
namespace: {{ .Release.Namespace | quote }}
labels: {{- include "nilas.processSelector" . | nindent 2 }}
  app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{- define "nilas.checkPlatform" -}}
{{- $section := .Values.config.platform | default dict -}}
{{- if not $section.access_key -}}
  {{- fail "platform.enabled needs a key: set config.platform.access_key" -}}
{{- end -}}
{{- if and $section.postgres_file (not (.Values.query).enabled) -}}
  {{- fail "workers need SQL: set query.enabled" -}}
{{- end -}}
{{- end -}}

{{/* The nodes' configuration without what needs their volumes, and with the addresses of the process. */}}
{{- define "nilas.processConfig" -}}
{{- $scheme := empty .Values.tls.existingSecret | ternary "http" "https" -}}
{{- $host := printf "%s://%s" $scheme (include "nilas.name" .) -}}
{{- $node := printf "%s.%s.svc:%v" $host .Release.Namespace .Values.service.port -}}
{{- $config := deepCopy (omit .Values.config "cluster" "write_back") -}}
{{- $managed := dict "query" (dict "listen" "0.0.0.0:9003" "node" $node "spill_path" "/var/cache/nilas") -}}
{{- if eq .process "platform" -}}
  {{- include "nilas.checkPlatform" . -}}
  {{- $sql := printf "%s-query.%s.svc:%v" $host .Release.Namespace (((.Values.query).service).port | default 9003) -}}
  {{- $_ := set $managed "platform" (dict "listen" "0.0.0.0:9004" "query" $sql "path" "/var/cache/nilas") -}}
  {{- if .Values.platform.workerSecret -}}
    {{- $_ := set $managed.platform "secrets_path" "/etc/nilas/workers" -}}
  {{- end -}}
{{- else if not $config.catalog -}}
  {{- fail "query.enabled needs a catalog: set config.catalog" -}}
{{- end -}}
{{- range $name, $settings := $managed -}}
  {{- $section := get $config $name | default dict -}}
  {{- range $key := keys $settings -}}
    {{- if hasKey $section $key -}}
      {{- fail (printf "remove config.%s.%s: the chart sets it" $name $key) -}}
    {{- end -}}
  {{- end -}}
  {{- $_ := set $config $name (merge $section $settings) -}}
{{- end -}}
{{- $values := set (set (omit .Values "cluster") "config" $config) "persistence" dict -}}
{{- include "nilas.config" (dict "Values" $values "Release" .Release) -}}
{{- end -}}
