{{- define "nilas.name" -}}
{{- contains "nilas" .Release.Name | ternary .Release.Name (printf "%s-nilas" .Release.Name) | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{/* Empty without a cluster, also after `helm upgrade --reuse-values` from a chart that had none. */}}
{{- define "nilas.clusterSecret" -}}
{{- (.Values.cluster).existingSecret | default "" -}}
{{- end -}}

{{/* Helm would print a tag such as 20260301 with an exponent. */}}
{{- define "nilas.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion | toJson | trimAll "\"" }}
{{- end -}}

{{/* Not empty if the platform has Postgres. Without it, the platform is only a catalog, and needs no Role. */}}
{{- define "nilas.startsPods" -}}
{{- if and (.Values.platform).enabled (.Values.config.platform).postgres_file }}true{{ end -}}
{{- end -}}

{{/* Not empty if the nodes are the databases' standby. The platform then needs their settings and their admin port. */}}
{{- define "nilas.streamsWal" -}}
{{- if and (include "nilas.startsPods" .) .Values.config.write_back }}true{{ end -}}
{{- end -}}

{{- define "nilas.podNamespace" -}}
{{- .Values.config.platform.kubernetes_namespace | default .Release.Namespace -}}
{{- end -}}

{{- define "nilas.selector" -}}
app.kubernetes.io/name: nilas
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "nilas.labels" -}}
{{ include "nilas.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{- define "nilas.metadata" -}}
name: {{ include "nilas.name" . }}
namespace: {{ .Release.Namespace | quote }}
labels: {{- include "nilas.labels" . | nindent 2 }}
{{- end -}}
