{{- range $process, $port := dict "query" 9003 "platform" 9004 }}
{{- $values := get $.Values $process | default dict }}
{{- if $values.enabled }}
{{- with dict "process" $process "Values" $.Values "Release" $.Release "Chart" $.Chart }}
{{- $name := printf "%s-%s" (include "nilas.name" .) $process -}}
{{- $scheme := empty .Values.tls.existingSecret | ternary "http" "https" -}}
{{- $startsPods := and (eq $process "platform") (include "nilas.startsPods" .) -}}
{{- $clusterSecret := and $startsPods (include "nilas.streamsWal" .) (include "nilas.clusterSecret" .) -}}
{{- $pullSecret := .Values.image.pullSecrets | default list | first | default dict -}}
{{- $registrySecret := and $startsPods (or $values.registrySecret $pullSecret.name) -}}
{{- $config := include "nilas.processConfig" . }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "nilas.processMetadata" . | nindent 2 }}
data:
  nilas.toml: | {{- $config | trim | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata: {{- include "nilas.processMetadata" . | nindent 2 }}
  annotations: {{ toJson $values.service.annotations }}
spec:
  type: {{ $values.service.type }}
  {{- if eq $process "query" }}
  # Each pod has its own list of queries and its own table cache.
  sessionAffinity: ClientIP
  {{- end }}
  selector: {{- include "nilas.processSelector" . | nindent 4 }}
  ports:
    - {name: {{ $process }}, port: {{ $values.service.port }}, targetPort: {{ $process }}}
    {{- if $startsPods }}
    {{- if ne (int $values.service.port) $port }}
    # The platform tells its Pods the port that it listens on.
    - {name: pods, port: {{ $port }}, targetPort: {{ $process }}}
    {{- end }}
    - {name: gateway, port: 9005, targetPort: gateway}
    - {name: postgres, port: 9006, targetPort: postgres}
    {{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "nilas.processMetadata" . | nindent 2 }}
spec:
  replicas: {{ $values.replicas }}
  {{- if $startsPods }}
  # A second pod would get connections while only the first serves containers and databases.
  strategy: {type: Recreate}
  {{- else if eq $process "platform" }}
  # The default. Unless it is written out, server-side apply cannot change it to Recreate.
  strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 25%, maxUnavailable: 25%}}
  {{- end }}
  selector:
    matchLabels: {{- include "nilas.processSelector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "nilas.processSelector" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        checksum/config: {{ sha256sum $config | quote }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ empty $startsPods | ternary (include "nilas.name" .) $name }}
      enableServiceLinks: false
      {{- /* After the drain, the platform stops its containers and then its databases. */}}
      terminationGracePeriodSeconds: {{ add .Values.drain.delaySeconds .Values.drain.timeoutSeconds (empty $startsPods | ternary 5 240) }}
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson $values.nodeSelector }}
      tolerations: {{ toJson $values.tolerations }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: {{ $process }}
          image: {{ include "nilas.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [nilas-{{ $process }}]
          args: [--config, /etc/nilas/config/nilas.toml]
          {{- $env := concat .Values.env $values.env }}
          {{- if $clusterSecret }}{{ $env = include "nilas.clusterEnv" . | fromYamlArray | concat $env }}{{ end }}
          {{- range $env }}{{ if eq .name "REGISTRY_AUTH_FILE" }}{{ $registrySecret = "" }}{{ end }}{{ end }}
          {{- if $registrySecret }}{{ $env = dict "name" "REGISTRY_AUTH_FILE" "value" "/etc/nilas/registry/.dockerconfigjson" | list | concat $env }}{{ end }}
          {{- /* The platform sends the admin token to the nodes, to stream its databases' WAL. */}}
          {{- if and $startsPods (include "nilas.streamsWal" .) (eq $scheme "http") (not (toJson $env | contains "NILAS_ALLOW_HTTP")) }}
          {{- $env = dict "name" "NILAS_ALLOW_HTTP" "value" "true" | list | concat $env }}
          {{- end }}
          env: {{ $env | default list | toJson }}
          resources: {{ toJson $values.resources }}
          terminationMessagePolicy: FallbackToLogsOnError
          ports:
            - {name: {{ $process }}, containerPort: {{ $port }}}
            {{- if $startsPods }}
            - {name: gateway, containerPort: 9005}
            - {name: postgres, containerPort: 9006}
            {{- end }}
          readinessProbe:
            httpGet: {path: /healthz, port: {{ $process }}, scheme: {{ upper $scheme }}}
            periodSeconds: 3
            timeoutSeconds: 3
          livenessProbe:
            httpGet: {path: /healthz, port: {{ $process }}, scheme: {{ upper $scheme }}}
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
            {{- if $clusterSecret }}
            - {name: cluster, mountPath: /etc/nilas/cluster, readOnly: true}
            {{- end }}
            - {name: spill, mountPath: /var/cache/nilas}
            {{- if eq $process "platform" }}
            - {name: spill, mountPath: /tmp, subPath: tmp}
            {{- end }}
            {{- if $registrySecret }}
            - {name: registry, mountPath: /etc/nilas/registry, readOnly: true}
            {{- end }}
            {{- if $values.workerSecret }}
            - {name: workers, mountPath: /etc/nilas/workers, readOnly: true}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
        - name: secrets
          secret: {secretName: {{ quote .Values.existingSecret }}, defaultMode: 0440}
        {{- with .Values.tls.existingSecret }}
        - name: tls
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
        {{- with $clusterSecret }}
        - name: cluster
          secret: {secretName: {{ quote . }}, items: [{key: cluster-secret, path: cluster-secret}], defaultMode: 0440}
        {{- end }}
        {{- with $registrySecret }}
        - name: registry
          {{- /* The kubelet tolerates a missing pull secret. */}}
          secret: {secretName: {{ quote . }}, defaultMode: 0440, optional: {{ empty $values.registrySecret }}}
        {{- end }}
        {{- with $values.workerSecret }}
        - name: workers
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
        - name: spill
          emptyDir: {}
{{- if .Values.serviceMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {{- include "nilas.processMetadata" . | nindent 2 }}
    {{- with .Values.serviceMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{- include "nilas.processSelector" . | nindent 6 }}
  endpoints:
    - port: {{ $process }}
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
{{- end }}
{{- end }}
