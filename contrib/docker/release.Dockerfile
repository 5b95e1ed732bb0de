# The image of a release, around its static binary. .ci/package-server prepares the directory `root`.
# Its last two paragraphs equal those of the Dockerfile that builds from source.

FROM scratch
COPY root /
# A new volume inherits the owner of this directory.
COPY --chown=65532:65532 empty /var/lib/conclave
COPY --chown=65532:65532 empty /home/nonroot
ENV PATH=/usr/local/bin SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt
USER 65532:65532
WORKDIR /home/nonroot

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
