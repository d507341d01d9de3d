# One node in front of an S3 origin. docs/DEPLOYMENT.md shows how to fill ./secrets.
name: nilas
services:
  nilas:
    image: nilas:0.3.0
    build: ../..
    restart: unless-stopped
    environment:
      NILAS_SERVER_LISTEN: 0.0.0.0:9000
      NILAS_SERVER_ADMIN: 0.0.0.0:9001
      NILAS_SERVER_ADMIN_TOKEN_FILE: /run/secrets/admin-token
      NILAS_AUTH_CREDENTIALS_FILE: /run/secrets/credentials.toml
      NILAS_ORIGIN_KIND: s3
      # On AWS, set ORIGIN_REGION. For another store, set ORIGIN_ENDPOINT.
      AWS_ENDPOINT_URL_S3: ${ORIGIN_ENDPOINT:-}
      AWS_REGION: ${ORIGIN_REGION:-}
      NILAS_ORIGIN_ACCESS_KEY_FILE: /run/secrets/origin-access-key
      NILAS_ORIGIN_SECRET_KEY_FILE: /run/secrets/origin-secret-key
      NILAS_CACHE_DATA_BYTES: ${MEMORY_CACHE:-1GiB}
      NILAS_DISK_PATH: /var/cache/nilas
      NILAS_DISK_DATA_BYTES: ${DISK_CACHE:-10GiB}
      NILAS_LOG_LEVEL: info
    ports:
      - 127.0.0.1:9000:9000
      - 127.0.0.1:9001:9001
    volumes:
      - cache:/var/cache/nilas
      # The directory, because a mount of a single file does not follow its replacement.
      - ./secrets:/run/secrets:ro
    read_only: true
    cap_drop: [ALL]
    security_opt:
      - no-new-privileges:true
      - seccomp=../seccomp.json
    ulimits:
      memlock: -1
      nofile: 524288
    # The longer of server.drain_timeout and write_back.stop_timeout, and time to flush the disks.
    stop_grace_period: 90s
volumes:
  cache:
