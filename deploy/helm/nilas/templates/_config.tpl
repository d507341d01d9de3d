{{/* The keys that the chart sets. */}}
{{- define "nilas.managedConfig" -}}
server:
  listen: 0.0.0.0:9000
  admin: 0.0.0.0:9001
  admin_token_file: /etc/nilas/secrets/admin-token
  drain_delay: {{ .Values.drain.delaySeconds }}s
  drain_timeout: {{ .Values.drain.timeoutSeconds }}s
auth:
  credentials_file: /etc/nilas/secrets/credentials.toml
disk:
  path: /var/cache/nilas
{{- if .Values.config.write_back }}
write_back:
  stop_timeout: {{ include "nilas.storeSeconds" . }}s
{{- end }}
{{- if .Values.tls.existingSecret }}
tls:
  certificate: /etc/nilas/tls/tls.crt
  private_key: /etc/nilas/tls/tls.key
  admin: true
{{- end }}
{{- if include "nilas.clusterSecret" . }}
cluster:
  listen: 0.0.0.0:9002
  seeds: [{{ include "nilas.name" . }}-headless.{{ .Release.Namespace }}.svc]
  secret_file: /etc/nilas/cluster/cluster-secret
{{- end }}
{{- end -}}

{{/* The cluster settings that differ between pods. A pod keeps its name, and so its keys, when it is replaced. */}}
{{- define "nilas.clusterEnv" -}}
- {name: NILAS_CLUSTER_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
- {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
- {name: NILAS_CLUSTER_ADVERTISE, value: "$(POD_IP):9002"}
{{- if not (hasKey (.Values.config.cluster | default dict) "zone") }}
- {name: NILAS_CLUSTER_ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
{{- end }}
{{- end -}}

{{/* Without a CPU limit, `auto` would count the host's cores. This is not in nilas.toml, which smaller pods read too. */}}
{{- define "nilas.shardsEnv" -}}
{{- $isSet := or (.Values.config.server).shards (toJson .Values.env | contains "NILAS_SERVER_SHARDS") -}}
{{- if and ((.Values.resources).requests).cpu (not $isSet) -}}
- {name: NILAS_SERVER_SHARDS, valueFrom: {resourceFieldRef: {resource: requests.cpu, divisor: "1"}}}
{{- end -}}
{{- end -}}

{{/* The default is repeated for `helm upgrade --reuse-values` from a chart that lacked the value. */}}
{{- define "nilas.storeSeconds" -}}
{{- dig "storeSeconds" 300 .Values.drain | int -}}
{{- end -}}

{{/* nilas.toml. Values are written as JSON, which keeps whole numbers whole. */}}
{{- define "nilas.config" -}}
{{- $config := deepCopy .Values.config -}}
{{- if and (eq $config.origin.kind "s3") (hasKey $config.origin "endpoint") (not $config.origin.endpoint) -}}
  {{- fail "set config.origin.endpoint to a URL, or remove it to use AWS" -}}
{{- end -}}
{{- if and $config.cluster (not (include "nilas.clusterSecret" .)) -}}
  {{- fail "config.cluster needs a cluster: set cluster.existingSecret, or cluster.enabled=true" -}}
{{- end -}}
{{- range $key := list "name" "advertise" -}}
  {{- if hasKey ($config.cluster | default dict) $key -}}
    {{- fail (printf "remove config.cluster.%s: the chart sets it" $key) -}}
  {{- end -}}
{{- end -}}
{{- $managed := include "nilas.managedConfig" . | fromYaml -}}
{{- range $section, $table := $managed -}}
  {{- range $key := keys $table -}}
    {{- if hasKey (get $config $section | default dict) $key -}}
      {{- fail (printf "remove config.%s.%s: the chart sets it" $section $key) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- $config = mergeOverwrite $config $managed -}}
{{- if not ($config.cache).data_bytes -}}
  {{- $bytes := empty ((.Values.resources).limits).memory | ternary "4GiB" "57%" -}}
  {{- $_ := set $config "cache" (set ($config.cache | default dict) "data_bytes" $bytes) -}}
{{- end -}}
{{- if not .Values.persistence.enabled }}{{ $config = omit $config "disk" }}{{ end -}}
{{- /* With all of [platform], `nilas doctor` and the dashboard would look for that process in their own pod. Nodes need
its location and key, to protect the system objects there. */ -}}
{{- if ne (.process | default "") "platform" -}}
  {{- $shared := pick ($config.platform | default dict) "location" "access_key" -}}
  {{- $config = omit $config "platform" -}}
  {{- if $shared }}{{ $_ := set $config "platform" $shared }}{{ end -}}
{{- end -}}
{{- range $section, $content := $config -}}
  {{- $isList := kindIs "slice" $content -}}
  {{- range $table := ternary $content (without (list $content) nil) $isList -}}
    {{- printf (ternary "[[%s]]\n" "[%s]\n" $isList) $section -}}
    {{- range $key, $value := $table -}}
      {{- if kindIs "invalid" $value -}}
        {{- /* Helm removes a null only if values.yaml has the key. */ -}}
      {{- else if regexMatch "(secret|secret_key|account_key|token|^headers|^postgres)$" $key -}}
        {{- fail (printf "config.%s.%s would be stored in a ConfigMap: put it into existingSecret and set %s_file" $section $key $key) -}}
      {{- else -}}
        {{- printf "%s = %s\n" $key (toJson $value) -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* Rolls the pods when `config` changes, except for the limits, the rate and the log level, which reload, and other processes' sections. */}}
{{- define "nilas.restartChecksum" -}}
{{- $config := .Values.config -}}
{{- $limits := pick ($config.limits | default dict) "buffer_bytes" -}}
{{- $log := omit ($config.log | default dict) "level" -}}
{{- $tables := omit ($config.tables | default dict) "bytes_per_second" -}}
{{- list (omit $config "limits" "log" "tables" "query" "platform") $limits $log $tables | toJson | sha256sum -}}
{{- end -}}
