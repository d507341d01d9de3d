apiVersion: v1
kind: ConfigMap
metadata: {{- include "nilas.metadata" . | nindent 2 }}
data:
  nilas.toml: | {{- include "nilas.config" . | trim | nindent 4 }}
