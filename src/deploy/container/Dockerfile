# A replacement for the official ZooKeeper image. Build it from the top of the repository:
#
#   docker build -t zoo-server -f src/deploy/container/Dockerfile .

# BUILD_IMAGE needs Rust and a C compiler. RUNTIME_IMAGE is Debian or Ubuntu, with a glibc that is at least as new.
ARG BUILD_IMAGE=rust:1.95-bookworm
ARG RUNTIME_IMAGE=debian:bookworm-slim

# To skip this stage, add `--build-context build=DIRECTORY`, with a directory that contains zoo-server.
FROM ${BUILD_IMAGE} AS build
WORKDIR /source
COPY . .
RUN cargo build --release --locked --bin zoo-server && cp target/release/zoo-server /zoo-server && rm -r target

FROM ${RUNTIME_IMAGE}

# Health checks that were written for the official image use these tools. Kerberos needs libgssapi-krb5-2.
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
        ca-certificates curl libgssapi-krb5-2 netcat-openbsd wget \
    && apt-get clean \
    && rm -rf /var/lib/apt/lists/*

# A new volume copies the mode of its directory, so any --user can write to it. The link is the official image's
# working directory.
RUN groupadd --gid 1000 zookeeper \
    && useradd --uid 1000 --gid zookeeper --home-dir /data --no-create-home --no-log-init zookeeper \
    && install -d -o zookeeper -g zookeeper /conf \
    && install -d -o zookeeper -g zookeeper -m 1777 /data /datalog /logs \
    && ln -s usr/share/zoo-server /apache-zookeeper-3.9.5-bin

ENV ZOO_CONF_DIR=/conf \
    ZOO_DATA_DIR=/data \
    ZOO_DATA_LOG_DIR=/datalog \
    ZOO_LOG_DIR=/logs \
    ZOO_TICK_TIME=2000 \
    ZOO_INIT_LIMIT=5 \
    ZOO_SYNC_LIMIT=2 \
    ZOO_AUTOPURGE_PURGEINTERVAL=0 \
    ZOO_AUTOPURGE_SNAPRETAINCOUNT=3 \
    ZOO_MAX_CLIENT_CNXNS=60 \
    ZOO_STANDALONE_ENABLED=true \
    ZOO_ADMINSERVER_ENABLED=true \
    ZOOCFGDIR=/conf \
    PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/usr/share/zoo-server/bin

COPY src/LICENSE /usr/share/zoo-server/
COPY src/deploy/bin/ /usr/share/zoo-server/bin/
COPY src/deploy/container/docker-entrypoint.sh /
COPY --from=build /zoo-server /usr/bin/zoo-server

LABEL org.opencontainers.image.title="zoo-server" org.opencontainers.image.licenses="Apache-2.0"
WORKDIR /usr/share/zoo-server
VOLUME ["/data", "/datalog", "/logs"]
EXPOSE 2181 2888 3888 8080
# There is no USER, as in the official image: the entrypoint needs root to take over a mounted directory. It then
# switches to the user zookeeper.
ENTRYPOINT ["/docker-entrypoint.sh"]
CMD ["zkServer.sh", "start-foreground"]
