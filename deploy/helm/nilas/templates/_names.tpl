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

{{/* The kind of the cache's volume, or empty without one. `helm upgrade --reuse-values` may lack the value. */}}
{{- define "nilas.volumeType" -}}
{{- if .Values.persistence.enabled -}}
  {{- $type := .Values.persistence.type | default "claim" -}}
  {{- if not (has $type (list "claim" "ephemeral" "emptyDir")) -}}
    {{- fail "set persistence.type to claim, ephemeral or emptyDir" -}}
  {{- end -}}
  {{- if and .Values.config.write_back (ne $type "claim") -}}
    {{- fail "deleting a pod would erase the store of config.write_back: set persistence.type to claim" -}}
  {{- end -}}
  {{- $type -}}
{{- end -}}
{{- end -}}

{{- define "nilas.claimSpec" -}}
accessModes: [ReadWriteOnce]
{{- with .Values.persistence.storageClass }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests: {storage: {{ quote .Values.persistence.size }}}
{{- end -}}

{{/* Empty unless NBD listens beyond loopback. */}}
{{- define "nilas.nbdPort" -}}
{{- with (.Values.config.block).listen -}}
  {{- if not (regexMatch "^(127\\.|\\[::1\\])" .) }}{{ splitList ":" . | last }}{{ end -}}
{{- end -}}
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
