{{- define "nilas.name" -}}
{{- contains "nilas" .Release.Name | ternary .Release.Name (printf "%s-nilas" .Release.Name) | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{/* Empty without a cluster, also after `helm upgrade --reuse-values` from a chart that had none. */}}
{{- define "nilas.clusterSecret" -}}
{{- (.Values.cluster).existingSecret | default "" -}}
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
