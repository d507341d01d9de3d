# Three nodes of compose.yaml as one cluster behind HAProxy. Needs Compose 2.24.4 and ./secrets/cluster-secret.
name: nilas-cluster

x-node: &node
  extends: {file: compose.yaml, service: nilas}

x-cluster: &cluster
  NILAS_CLUSTER_LISTEN: 0.0.0.0:9002
  NILAS_CLUSTER_SEEDS: nilas-1,nilas-2,nilas-3
  NILAS_CLUSTER_SECRET_FILE: /run/secrets/cluster-secret
  # Two failed checks of HAProxy, and a margin.
  NILAS_SERVER_DRAIN_DELAY: 3s

# Each node has a fixed name, because a recreated container gets a new host name and would own other keys.
services:
  nilas-1:
    <<: *node
    environment: {<<: *cluster, NILAS_CLUSTER_NAME: nilas-1}
    ports: !override ["127.0.0.1:9011:9001"]
    volumes: ["cache-1:/var/cache/nilas"]
  nilas-2:
    <<: *node
    environment: {<<: *cluster, NILAS_CLUSTER_NAME: nilas-2}
    ports: !override ["127.0.0.1:9021:9001"]
    volumes: ["cache-2:/var/cache/nilas"]
  nilas-3:
    <<: *node
    environment: {<<: *cluster, NILAS_CLUSTER_NAME: nilas-3}
    ports: !override ["127.0.0.1:9031:9001"]
    volumes: ["cache-3:/var/cache/nilas"]
  balancer:
    image: haproxy:3.2
    restart: unless-stopped
    ports: ["127.0.0.1:9000:9000"]
    volumes: ["./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
volumes:
  cache-1:
  cache-2:
  cache-3:
