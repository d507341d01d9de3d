apiVersion: v2
name: nilas
description: Iceberg-aware S3 cache nodes on local NVMe
type: application
version: 0.3.0
appVersion: 0.3.0
kubeVersion: ">=1.27.0-0"
