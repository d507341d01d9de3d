{{- if (.Values.query).enabled }}
{{- $query := .Values.query -}}
{{- $name := printf "%s-query" (include "nilas.name" .) -}}
{{- $scheme := empty .Values.tls.existingSecret | ternary "http" "https" -}}
{{- $config := include "nilas.queryConfig" . -}}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "nilas.queryMetadata" . | nindent 2 }}
data:
  nilas.toml: | {{- $config | trim | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata: {{- include "nilas.queryMetadata" . | nindent 2 }}
  annotations: {{ toJson $query.service.annotations }}
spec:
  type: {{ $query.service.type }}
  # Each pod has its own list of queries and its own table cache.
  sessionAffinity: ClientIP
  selector: {{- include "nilas.querySelector" . | nindent 4 }}
  ports:
    - {name: query, port: {{ $query.service.port }}, targetPort: query}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "nilas.queryMetadata" . | nindent 2 }}
spec:
  replicas: {{ $query.replicas }}
  selector:
    matchLabels: {{- include "nilas.querySelector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "nilas.querySelector" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        checksum/config: {{ sha256sum $config | quote }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ include "nilas.name" . }}
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ add .Values.drain.delaySeconds .Values.drain.timeoutSeconds 5 }}
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson $query.nodeSelector }}
      tolerations: {{ toJson $query.tolerations }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: query
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [nilas-query]
          args: [--config, /etc/nilas/config/nilas.toml]
          env: {{ concat .Values.env $query.env | default list | toJson }}
          resources: {{ toJson $query.resources }}
          terminationMessagePolicy: FallbackToLogsOnError
          ports:
            - {name: query, containerPort: 9003}
          readinessProbe:
            httpGet: {path: /healthz, port: query, scheme: {{ upper $scheme }}}
            periodSeconds: 3
            timeoutSeconds: 3
          livenessProbe:
            httpGet: {path: /healthz, port: query, scheme: {{ upper $scheme }}}
            periodSeconds: 15
            timeoutSeconds: 5
            failureThreshold: 6
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/nilas/config, readOnly: true}
            - {name: secrets, mountPath: /etc/nilas/secrets, readOnly: true}
            {{- if .Values.tls.existingSecret }}
            - {name: tls, mountPath: /etc/nilas/tls, readOnly: true}
            {{- end }}
            - {name: spill, mountPath: /var/cache/nilas}
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
        - name: secrets
          secret: {secretName: {{ quote .Values.existingSecret }}, defaultMode: 0440}
        {{- with .Values.tls.existingSecret }}
        - name: tls
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
        - name: spill
          emptyDir: {}
{{- if .Values.serviceMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {{- include "nilas.queryMetadata" . | nindent 2 }}
    {{- with .Values.serviceMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{- include "nilas.querySelector" . | nindent 6 }}
  endpoints:
    - port: query
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      authorization:
        credentials: {name: {{ quote .Values.existingSecret }}, key: admin-token}
      {{- if .Values.tls.existingSecret }}
      scheme: https
      tlsConfig: {{ toJson .Values.serviceMonitor.tlsConfig }}
      {{- end }}
{{- end }}
{{- end }}
