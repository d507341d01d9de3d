{{- if and (include "nilas.clusterSecret" .) ((.Values.cluster).networkPolicy).enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "nilas.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "nilas.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "nilas.selector" . | nindent 14 }}
      ports:
        - {port: 9002}
    {{- range $process := list "query" "platform" }}
    {{- if (get $.Values $process | default dict).enabled }}
    - from:
        - podSelector:
            matchLabels: {{- include "nilas.processSelector" (dict "process" $process "Release" $.Release) | nindent 14 }}
      ports:
        - {port: 9000}
        {{- if and (eq $process "platform") (include "nilas.streamsWal" $) }}
        - {port: 9001}
        {{- end }}
    {{- end }}
    {{- end }}
    {{- if include "nilas.startsPods" . }}
    - from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: {{ include "nilas.podNamespace" . | quote }}}
          podSelector:
            matchLabels: {app.kubernetes.io/managed-by: nilas-platform}
      ports:
        - {port: 9000}
    {{- end }}
    # A policy closes every port that it does not list.
    - from: {{ .Values.cluster.networkPolicy.clients | default list | toJson }}
      ports:
        - {port: 9000}
        - {port: 9001}
        {{- with include "nilas.nbdPort" . }}
        - {port: {{ . }}}
        {{- end }}
        {{- range .Values.config.catalog }}
        {{- with .proxy_listen }}
        - {port: {{ splitList ":" . | last }}}
        {{- end }}
        {{- end }}
{{- end }}
