# Builds the `conclave` image from source: docker build -t conclave .
# A release's image is built by contrib/docker/release.Dockerfile, and must behave the same.
# See docs/operating/install.md for usage, and contrib/docker/compose.yaml for three members.

FROM rust:1-slim-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --release --locked -p conclave && mkdir /data

# Provides glibc and libgcc, but no shell. The user `nonroot` has UID 65532.
FROM gcr.io/distroless/cc-debian12:nonroot
COPY --from=build /src/target/release/conclave /usr/local/bin/conclave
# A new volume inherits the owner of this directory.
COPY --from=build --chown=65532:65532 /data /var/lib/conclave

# A container's own CONCLAVE_* or ETCD_* variables override these defaults. The server refuses to
# found a cluster at this address without users, client certificates or CONCLAVE_TRUSTED_NETWORK.
ENV ETCD_DATA_DIR=/var/lib/conclave \
    CONCLAVE_DEFAULT_LISTEN_CLIENT_URLS=http://0.0.0.0:2379 \
    ETCD_ADVERTISE_CLIENT_URLS=http://localhost:2379
VOLUME /var/lib/conclave
EXPOSE 2379 2380

# Healthy while this member can serve requests, which requires a quorum. A restart cannot restore
# the quorum, so use `conclave status` instead if unhealthy containers are restarted.
HEALTHCHECK --interval=10s --timeout=5s --start-period=1m CMD ["conclave", "status", "--check"]
ENTRYPOINT ["conclave"]
CMD ["serve"]
