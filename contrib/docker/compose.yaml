# A three-member trial cluster on one machine:
#
#   docker build -t conclave .
#   docker compose -f contrib/docker/compose.yaml up -d
#   export CONCLAVE_ENDPOINTS=127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379
#   conclave status
#
# `down` keeps the data; `down --volumes` deletes it. In production, run one member
# per machine, because members that share a machine fail together.

name: conclave

x-member: &member
  image: conclave
  pull_policy: never # the image is not published to any registry
  restart: unless-stopped

x-cluster: &cluster
  CONCLAVE_MEMBERS: n1=http://n1:2380,n2=http://n2:2380,n3=http://n3:2380
  CONCLAVE_LISTEN_PEER_URLS: http://0.0.0.0:2380
  # No users and no TLS, since the ports below are published on 127.0.0.1 only.
  CONCLAVE_TRUSTED_NETWORK: all

services:
  n1:
    <<: *member
    environment:
      <<: *cluster
      CONCLAVE_NAME: n1
      CONCLAVE_ADVERTISE_CLIENT_URLS: http://127.0.0.1:2379
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["n1:/var/lib/conclave"]
  n2:
    <<: *member
    environment:
      <<: *cluster
      CONCLAVE_NAME: n2
      CONCLAVE_ADVERTISE_CLIENT_URLS: http://127.0.0.1:22379
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["n2:/var/lib/conclave"]
  n3:
    <<: *member
    environment:
      <<: *cluster
      CONCLAVE_NAME: n3
      CONCLAVE_ADVERTISE_CLIENT_URLS: http://127.0.0.1:32379
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["n3:/var/lib/conclave"]

volumes:
  n1:
  n2:
  n3:
