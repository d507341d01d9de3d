{{- if include "nilas.startsPods" . }}
{{- $platform := dict "process" "platform" "Release" .Release "Chart" .Chart }}
{{- $pods := dict "process" "platform" "namespace" (include "nilas.podNamespace" .) "Release" .Release "Chart" .Chart }}
# An account of its own, so that the nodes and the query process do not get the Role.
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "nilas.processMetadata" $platform | nindent 2 }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "nilas.processMetadata" $pods | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [create, get, list, watch, delete]}
  - {apiGroups: [""], resources: [pods/log], verbs: [get]}
  - {apiGroups: [""], resources: [pods/resize], verbs: [patch]}
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - {apiGroups: [""], resources: [configmaps], verbs: [create, get]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [create, get, delete]}
  - {apiGroups: [""], resources: [events], verbs: [list]}
  - {apiGroups: [metrics.k8s.io], resources: [pods], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "nilas.processMetadata" $pods | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ include "nilas.name" . }}-platform}
subjects:
  - {kind: ServiceAccount, name: {{ include "nilas.name" . }}-platform, namespace: {{ quote .Release.Namespace }}}
{{- if .Values.platform.networkPolicy.enabled }}
{{- $home := dict "matchLabels" (dict "kubernetes.io/metadata.name" .Release.Namespace) | toJson }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "nilas.processMetadata" (set $pods "suffix" "-pods") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/managed-by: nilas-platform}
  policyTypes: [Ingress, Egress]
  # The gateway authenticates requests, so nothing may bypass it.
  ingress:
    - from:
        - namespaceSelector: {{ $home }}
          podSelector:
            matchLabels: {{- include "nilas.processSelector" $platform | nindent 14 }}
  egress:
    # Installers need it too, because a Pod gets its code and stores its packages through the node.
    - to:
        - namespaceSelector: {{ $home }}
          podSelector:
            matchLabels: {{- include "nilas.selector" . | nindent 14 }}
      ports: [{port: 9000}]
    # Any address, because the resolver may be a cache on the host, which no selector matches.
    - ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
---
# Not for installers, which run the scripts of packages.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "nilas.processMetadata" (set $pods "suffix" "-lake") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/managed-by: nilas-platform}
    matchExpressions: [{key: nilas/role, operator: NotIn, values: [install]}]
  policyTypes: [Egress]
  egress:
    {{- range $name, $ports := dict "nilas-query" (list 9003) "nilas-platform" (list 9004 9006) }}
    - to:
        - namespaceSelector: {{ $home }}
          podSelector:
            matchLabels: {app.kubernetes.io/name: {{ $name }}, app.kubernetes.io/instance: {{ quote $.Release.Name }}}
      ports:
        {{- range $ports }}
        - {port: {{ . }}}
        {{- end }}
    {{- end }}
---
# A policy cannot match host names, so a grant of any host opens all public addresses.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "nilas.processMetadata" (set $pods "suffix" "-hosts") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/managed-by: nilas-platform, nilas/egress: public}
  policyTypes: [Egress]
  egress:
    - to:
        - ipBlock:
            cidr: 0.0.0.0/0
            # Private, shared, link-local and reserved ranges, and Azure's host agent.
            except: [10.0.0.0/8, 100.64.0.0/10, 168.63.129.16/32, 169.254.0.0/16, 172.16.0.0/12, 192.0.0.0/24, 192.168.0.0/16, 198.18.0.0/15, 224.0.0.0/3]
        - ipBlock: {cidr: "2000::/3"}
        {{- range .Values.platform.networkPolicy.privateHosts }}
        - {{ toJson . }}
        {{- end }}
---
# For records with network = "host".
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "nilas.processMetadata" (set $pods "suffix" "-open") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/managed-by: nilas-platform, nilas/egress: all}
  policyTypes: [Egress]
  egress: [{}]
{{- end }}
{{- end }}
