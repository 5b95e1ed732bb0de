# An image of `conclave`: docker build -t conclave .
# docs/operating/install.md says how to run it; contrib/docker/compose.yaml has three members.

FROM rust:1-slim-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --release --locked -p conclave && mkdir /data

# glibc and libgcc, but no shell. Its user `nonroot` is 65532.
FROM gcr.io/distroless/cc-debian12:nonroot
COPY --from=build /src/target/release/conclave /usr/local/bin/conclave
# A new volume takes the owner of this directory.
COPY --from=build --chown=65532:65532 /data /var/lib/conclave

# A container's own variables replace these, whether they begin with CONCLAVE_ or ETCD_.
ENV ETCD_DATA_DIR=/var/lib/conclave \
    ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379 \
    ETCD_ADVERTISE_CLIENT_URLS=http://localhost:2379
VOLUME /var/lib/conclave
EXPOSE 2379 2380

# Healthy while this member can serve requests, which needs a majority. A restart does not bring
# one back: where unhealthy containers are restarted, use `conclave status` instead.
HEALTHCHECK --interval=10s --timeout=5s --start-period=1m CMD ["conclave", "status", "--check"]
ENTRYPOINT ["conclave"]
CMD ["serve"]
