# docker build --build-arg BUILD_COMMIT=$(git rev-parse --short=12 HEAD) --tag nilas:0.3.0 .
# --build-arg QUERY=1 adds nilas-query, which takes much longer to compile.
# --build-arg PLATFORM=1 adds nilas-platform, with Postgres and what workers and containers need. `nilas up` needs both.
# Docker's default seccomp profile denies io_uring, so the node falls back to epoll. For io_uring, run
# it with --security-opt seccomp=deploy/seccomp.json. See docs/DEPLOYMENT.md.
FROM rust:1.95-slim-bookworm AS build
RUN apt-get update \
    && apt-get install --yes --no-install-recommends gcc libc6-dev \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /build
COPY . .
ARG BUILD_COMMIT
# Without --package, these two and nilas-platform have the same features, and share their libraries.
RUN cargo build --locked --release --bin nilas-server --bin nilas
ARG QUERY
RUN [ "$QUERY" != 1 ] || cargo build --locked --profile release-query --package nilas-query
ARG PLATFORM
RUN [ "$PLATFORM" != 1 ] || cargo build --locked --release --bin nilas-platform

FROM debian:bookworm-slim
LABEL org.opencontainers.image.title="Nilas" org.opencontainers.image.licenses="Apache-2.0"
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates curl \
    && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 10001 nilas \
    && useradd --uid 10001 --gid 10001 --home-dir /data --shell /usr/sbin/nologin nilas \
    && install --directory --owner=nilas --group=nilas /data /var/cache/nilas
ARG PLATFORM
RUN [ "$PLATFORM" != 1 ] || { apt-get update \
    && apt-get install --yes --no-install-recommends postgresql-15 runc skopeo umoci python3-pip nodejs npm \
    && rm -rf /var/lib/apt/lists/* /var/lib/postgresql/15 /etc/postgresql/15; }
# A pattern may match nothing.
COPY --from=build /build/target/release/nilas-server /build/target/release/nilas /build/target/release*/nilas-quer[y] \
    /build/target/release/nilas-platfor[m] /usr/local/bin/
COPY --from=build /build/NOTICE /usr/share/doc/nilas/
# Numeric, so that Kubernetes can verify runAsNonRoot.
USER 10001:10001
WORKDIR /data
# To be reachable, the node needs NILAS_SERVER_LISTEN=0.0.0.0:9000, and for that, credentials.
# 9002 is for the other members of a cluster, with NILAS_CLUSTER_LISTEN=0.0.0.0:9002.
# 9003 is for nilas-query: --entrypoint nilas-query, with NILAS_QUERY_LISTEN=0.0.0.0:9003.
# 9004 is for nilas-platform, in the same way; 9005 for its containers and 9006 for its databases.
EXPOSE 9000 9001 9002 9003 9004 9005 9006
# Change it together with server.admin or tls.admin. For nilas-query: http://127.0.0.1:9003/healthz.
ENV HEALTHCHECK_URL=http://127.0.0.1:9001/readyz
HEALTHCHECK --interval=10s --timeout=3s --start-period=60s \
    CMD curl --fail --silent --show-error --insecure --noproxy '*' "$HEALTHCHECK_URL" || exit 1
ENTRYPOINT ["nilas-server"]
