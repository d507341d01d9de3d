{{- $zoneRouting := include "nilas.zoneRouting" . | fromYaml -}}
apiVersion: v1
kind: Service
metadata: {{- include "nilas.metadata" . | nindent 2 }}
  annotations: {{ merge (dict) (.Values.service.annotations | default dict) ($zoneRouting.annotations | default dict) | toJson }}
spec:
  {{- with $zoneRouting.spec }}{{ toYaml . | nindent 2 }}{{ end }}
  type: {{ .Values.service.type }}
  sessionAffinity: {{ .Values.service.sessionAffinity }}
  selector: {{- include "nilas.selector" . | nindent 4 }}
  ports:
    - {name: s3, port: {{ .Values.service.port }}, targetPort: s3}
    {{- range $index, $catalog := .Values.config.catalog }}
    {{- with $catalog.proxy_listen }}
    - {name: catalog-{{ $index }}, port: {{ splitList ":" . | last }}}
    {{- end }}
    {{- end }}
    {{- with include "nilas.nbdPort" . }}
    - {name: nbd, port: {{ . }}, targetPort: nbd}
    {{- end }}
{{- if include "nilas.streamsWal" . }}
---
# The platform looks for the admin port at the address of the S3 port, and needs a node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "nilas.name" . }}-internal
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "nilas.labels" . | nindent 4 }}
  annotations: {{ $zoneRouting.annotations | default dict | toJson }}
spec:
  {{- with $zoneRouting.spec }}{{ toYaml . | nindent 2 }}{{ end }}
  selector: {{- include "nilas.selector" . | nindent 4 }}
  ports:
    - {name: s3, port: 9000, targetPort: s3}
    - {name: admin, port: 9001, targetPort: admin}
{{- end }}
---
# The first Service lacks the admin port, so that a LoadBalancer never publishes it.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "nilas.name" . }}-headless
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "nilas.labels" . | nindent 4 }}
    app.kubernetes.io/component: admin
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "nilas.selector" . | nindent 4 }}
  ports:
    - {name: admin, port: 9001, targetPort: admin}
    {{- if include "nilas.clusterSecret" . }}
    # This Service is the cluster's seed. It lists pods before they are ready, because readiness waits for the members.
    - {name: peer, port: 9002, targetPort: peer}
    {{- end }}
