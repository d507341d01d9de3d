{{- if include "nilas.generatesClusterSecret" . }}
{{- $name := include "nilas.clusterSecret" . }}
{{- $stored := lookup "v1" "Secret" .Release.Namespace $name }}
{{- if not $stored }}
  {{- /* Without an API server every lookup is empty, even that of a list. Each rendering would then have another secret. */}}
  {{- if not (lookup "v1" "Secret" .Release.Namespace "") }}
    {{- fail "the nodes must form a cluster, and without access to Kubernetes, as in `helm template`, the chart cannot keep a generated secret: set cluster.existingSecret to a Secret whose key cluster-secret has 32 or more random characters, or set cluster.enabled=false for independent caches, which do not see each other's writes at once" }}
  {{- end }}
  {{- /* The NetworkPolicy of a cluster could open ports that another policy has kept closed. */}}
  {{- if and .Release.IsUpgrade (eq (include "nilas.clusterMode" .) "auto") }}
    {{- fail "several nodes must form a cluster, and this release has no cluster secret: set cluster.enabled=true to generate one, and cluster.networkPolicy.clients if another NetworkPolicy restricts who reaches the nodes; or set cluster.enabled=false for independent caches, which do not see each other's writes at once" }}
  {{- end }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "nilas.labels" . | nindent 4 }}
  # Like the claims, it outlives the release. During a rollback, the pods that have not rolled yet still use it.
  annotations: {helm.sh/resource-policy: keep}
data:
  cluster-secret: {{ dig "data" "cluster-secret" "" $stored | default (randAlphaNum 64 | b64enc) | quote }}
{{- end }}
