{{- $scheme := empty .Values.tls.existingSecret | ternary "HTTP" "HTTPS" -}}
{{- $clusterSecret := include "nilas.clusterSecret" . -}}
{{- $zoneLabel := include "nilas.zoneLabel" . -}}
{{- $drainSeconds := add .Values.drain.delaySeconds .Values.drain.timeoutSeconds -}}
{{- $volumeType := include "nilas.volumeType" . -}}
{{- $resources := .Values.resources -}}
{{- if eq $volumeType "emptyDir" -}}
  {{- /* The scheduler ignores the size of an emptyDir. */ -}}
  {{- $resources = merge (deepCopy ($resources | default dict)) (dict "requests" (dict "ephemeral-storage" .Values.persistence.size)) -}}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "nilas.metadata" . | nindent 2 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ include "nilas.name" . }}-headless
  # Affects scaling only; updates still roll one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: {{- include "nilas.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "nilas.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        checksum/config: {{ include "nilas.restartChecksum" . | quote }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ include "nilas.name" . }}
      enableServiceLinks: false
      {{- if .Values.config.write_back }}
      # The drain and the handover run at the same time. Then the node waits for uploads that it has sent.
      terminationGracePeriodSeconds: {{ include "nilas.storeSeconds" . | max $drainSeconds | add 30 }}
      {{- else }}
      # The drain, and time to flush the disk cache.
      terminationGracePeriodSeconds: {{ add $drainSeconds 15 }}
      {{- end }}
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      affinity: {{ mergeOverwrite (include "nilas.defaultAffinity" . | fromYaml) (.Values.affinity | default dict) | toJson }}
      topologySpreadConstraints:
        {{- range $key := list "kubernetes.io/hostname" ($zoneLabel | default "topology.kubernetes.io/zone") | uniq }}
        - maxSkew: 1
          topologyKey: {{ quote $key }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "nilas.selector" $ | nindent 14 }}
        {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {{ toJson .Values.seccompProfile }}
      {{- if $zoneLabel }}
      initContainers:
        - name: zone
          image: {{ include "nilas.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: {{ list "sh" "-c" (.Files.Get "files/read-zone.sh") "read-zone" $zoneLabel | toJson }}
          env:
            - {name: HOST_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          # The same as the node's, so that the pod keeps its QoS class.
          resources: {{ toJson .Values.resources }}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: zone, mountPath: /etc/nilas/zone}
            - {name: zone-access, mountPath: /run/secrets/zone-access, readOnly: true}
      {{- end }}
      containers:
        - name: nilas
          image: {{ include "nilas.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          {{- if $zoneLabel }}
          command: [sh, -c, 'read -r zone </etc/nilas/zone/name && NILAS_CLUSTER_ZONE=$zone exec nilas-server "$@"', sh]
          {{- end }}
          args: [--config, /etc/nilas/config/nilas.toml]
          # For `kubectl exec POD -- nilas doctor` and `nilas status`.
          {{- $env := dict "name" "NILAS_CONFIG" "value" "/etc/nilas/config/nilas.toml" | prepend .Values.env }}
          {{- with include "nilas.shardsEnv" . }}{{ $env = fromYamlArray . | concat $env }}{{ end }}
          {{- if $clusterSecret }}{{ $env = include "nilas.clusterEnv" . | fromYamlArray | concat $env }}{{ end }}
          env: {{ dict "name" "NILAS_SERVER_ADMIN_TOKEN_FILE" "value" "/etc/nilas/secrets/admin-token" | prepend $env | toJson }}
          resources: {{ toJson $resources }}
          terminationMessagePolicy: FallbackToLogsOnError
          ports:
            - {name: s3, containerPort: 9000}
            - {name: admin, containerPort: 9001}
            {{- if $clusterSecret }}
            - {name: peer, containerPort: 9002}
            {{- end }}
            {{- with include "nilas.nbdPort" . }}
            - {name: nbd, containerPort: {{ . }}}
            {{- end }}
          # Not /readyz: the kubelet would kill a node that is only cut off, while others need its store.
          startupProbe:
            periodSeconds: 2
            {{- if and $clusterSecret .Values.config.write_back }}
            {{- $seconds := dig "redundancyWaitSeconds" 120 (.Values.cluster | default dict) | int }}
            {{- $admin := printf "%s://127.0.0.1:9001" (lower $scheme) }}
            exec:
              command: {{ list "sh" "-c" (.Files.Get "files/wait-for-redundancy.sh") "probe" $admin (toString $seconds) | toJson }}
            timeoutSeconds: 15
            failureThreshold: {{ div $seconds 2 | add 150 }}
            {{- else }}
            httpGet: {path: /healthz, port: admin, scheme: {{ $scheme }}}
            failureThreshold: 150
            {{- end }}
          readinessProbe:
            httpGet: {path: /readyz, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 3
            timeoutSeconds: 3
          livenessProbe:
            httpGet: {path: /healthz, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 15
            timeoutSeconds: 5
            failureThreshold: 6
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          # No subPath: the kubelet does not update such mounts, so nothing would reload.
          volumeMounts:
            - {name: config, mountPath: /etc/nilas/config, readOnly: true}
            - {name: secrets, mountPath: /etc/nilas/secrets, readOnly: true}
            {{- if .Values.tls.existingSecret }}
            - {name: tls, mountPath: /etc/nilas/tls, readOnly: true}
            {{- end }}
            {{- if $clusterSecret }}
            - {name: cluster, mountPath: /etc/nilas/cluster, readOnly: true}
            {{- end }}
            {{- if $zoneLabel }}
            - {name: zone, mountPath: /etc/nilas/zone, readOnly: true}
            {{- end }}
            {{- if .Values.persistence.enabled }}
            - {name: cache, mountPath: /var/cache/nilas}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ include "nilas.name" . }}}
        - name: secrets
          secret:
            secretName: {{ required "set existingSecret to a Secret with the keys credentials.toml and admin-token" .Values.existingSecret | quote }}
            defaultMode: 0440
        {{- with .Values.tls.existingSecret }}
        - name: tls
          secret: {secretName: {{ quote . }}, defaultMode: 0440}
        {{- end }}
        {{- with $clusterSecret }}
        - name: cluster
          secret:
            secretName: {{ quote . }}
            items: [{key: cluster-secret, path: cluster-secret}]
            defaultMode: 0440
        {{- end }}
        {{- if $zoneLabel }}
        - name: zone
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        - name: zone-access
          projected:
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 600}
              - configMap: {name: kube-root-ca.crt}
        {{- end }}
        {{- if eq $volumeType "emptyDir" }}
        - name: cache
          emptyDir: {sizeLimit: {{ quote .Values.persistence.size }}}
        {{- else if eq $volumeType "ephemeral" }}
        - name: cache
          ephemeral:
            volumeClaimTemplate:
              spec: {{- include "nilas.claimSpec" . | nindent 16 }}
        {{- end }}
  {{- if eq $volumeType "claim" }}
  volumeClaimTemplates:
    - metadata: {name: cache}
      spec: {{- include "nilas.claimSpec" . | nindent 8 }}
  {{- end }}
