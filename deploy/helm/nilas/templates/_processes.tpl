{{/* Templates for the optional processes. Their context also has `process`, which is "query" or "platform". */}}

{{/* Another name than the nodes', so that their Services and policies do not select these pods. */}}
{{- define "nilas.processSelector" -}}
app.kubernetes.io/name: nilas-{{ .process }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* `suffix` and `namespace` are optional. */}}
{{- define "nilas.processMetadata" -}}
name: {{ include "nilas.name" . }}-{{ .process }}{{ .suffix }}
namespace: {{ .namespace | default .Release.Namespace | quote }}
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
{{- if and $section.maintenance (not (.Values.query).enabled) -}}
  {{- fail "table maintenance needs SQL: set query.enabled" -}}
{{- end -}}
{{- if and $section.postgres_file (gt (int .Values.platform.replicas) 1) -}}
  {{- fail "only one process serves containers and databases, and the Service cannot tell which: set platform.replicas to 1" -}}
{{- end -}}
{{- end -}}

{{/* The keys of [platform] that the chart sets. */}}
{{- define "nilas.managedPlatform" -}}
{{- $scheme := empty .Values.tls.existingSecret | ternary "http" "https" -}}
listen: 0.0.0.0:9004
query: {{ $scheme }}://{{ include "nilas.name" . }}-query.{{ .Release.Namespace }}.svc:{{ ((.Values.query).service).port | default 9003 }}
path: /var/cache/nilas
{{- if .Values.platform.workerSecret }}
secrets_path: /etc/nilas/workers
{{- end }}
{{- if include "nilas.startsPods" . }}
gateway_listen: 0.0.0.0:9005
postgres_listen: 0.0.0.0:9006
host: {{ include "nilas.name" . }}-platform.{{ .Release.Namespace }}.svc
{{- end }}
{{- end -}}

{{/* The nodes' configuration without what needs their volumes, and with the addresses of the process. */}}
{{- define "nilas.processConfig" -}}
{{- $scheme := empty .Values.tls.existingSecret | ternary "http" "https" -}}
{{- $host := printf "%s://%s" $scheme (include "nilas.name" .) -}}
{{- $node := printf "%s.%s.svc:%v" $host .Release.Namespace .Values.service.port -}}
{{- $config := deepCopy (omit .Values.config "cluster" "write_back" "block" "wal") -}}
{{- $values := set (omit .Values "cluster") "cluster" (dict "enabled" false) -}}
{{- if and (eq .process "platform") (include "nilas.streamsWal" .) -}}
  {{- $node = printf "%s-internal.%s.svc:9000" $host .Release.Namespace -}}
  {{- $config = deepCopy .Values.config -}}
  {{- $values = set $values "cluster" .Values.cluster -}}
{{- end -}}
{{- $managed := dict "query" (dict "listen" "0.0.0.0:9003" "node" $node "spill_path" "/var/cache/nilas") -}}
{{- if eq .process "platform" -}}
  {{- include "nilas.checkPlatform" . -}}
  {{- $_ := set $managed "platform" (include "nilas.managedPlatform" . | fromYaml) -}}
  {{- if include "nilas.startsPods" . -}}
    {{- $defaults := dict "kubernetes_namespace" (include "nilas.podNamespace" .) "kubernetes_image" (include "nilas.image" .) -}}
    {{- $_ := merge $config.platform $defaults -}}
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
{{- $values = set (set $values "config" $config) "persistence" dict -}}
{{- include "nilas.config" (dict "process" .process "Values" $values "Release" .Release) -}}
{{- end -}}
