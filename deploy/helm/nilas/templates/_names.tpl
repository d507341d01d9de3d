{{- define "nilas.name" -}}
{{- contains "nilas" .Release.Name | ternary .Release.Name (printf "%s-nilas" .Release.Name) | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{/* cluster.enabled as text. `helm upgrade --reuse-values` may lack the value, or all of `cluster`. */}}
{{- define "nilas.clusterMode" -}}
{{- $mode := (.Values.cluster).enabled -}}
{{- $mode = kindIs "invalid" $mode | ternary "auto" (toString $mode) -}}
{{- if not (has $mode (list "auto" "true" "false")) -}}
  {{- fail "set cluster.enabled to auto, true or false" -}}
{{- end -}}
{{- if and (eq $mode "false") (.Values.cluster).existingSecret -}}
  {{- fail "set either cluster.existingSecret or cluster.enabled=false, not both" -}}
{{- end -}}
{{- $mode -}}
{{- end -}}

{{/* Not empty if the chart owns the cluster's secret. A cluster that shrinks to one node stays a cluster, because the
members that leave hand their stores over to that node. */}}
{{- define "nilas.generatesClusterSecret" -}}
{{- $mode := include "nilas.clusterMode" . -}}
{{- if and (ne $mode "false") (not (.Values.cluster).existingSecret) -}}
  {{- if or (eq $mode "true") (gt (int .Values.replicas) 1) -}}
    true
  {{- else if lookup "v1" "Secret" .Release.Namespace (include "nilas.generatedSecretName" .) -}}
    true
  {{- end -}}
{{- end -}}
{{- end -}}

{{- define "nilas.generatedSecretName" -}}
{{ include "nilas.name" . }}-generated-cluster-secret
{{- end -}}

{{/* The name of the Secret that has the key cluster-secret. Empty without a cluster. */}}
{{- define "nilas.clusterSecret" -}}
{{- if include "nilas.generatesClusterSecret" . -}}
  {{- include "nilas.generatedSecretName" . -}}
{{- else -}}
  {{- (.Values.cluster).existingSecret | default "" -}}
{{- end -}}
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
