# Replacements for the official ZooKeeper image, and for Bitnami's and Confluent's. Build them from the top of the repository:
#
#   docker build -t zoo-server -f src/deploy/container/Dockerfile .
#   docker build -t zoo-server:bitnami --target bitnami -f src/deploy/container/Dockerfile .
#   docker build -t zoo-server:confluent - <src/deploy/container/confluent.Dockerfile
#
# They differ only in their volumes, which must be exactly those of the replaced image. An extra one would cover a part of
# the user's volume. Without one, Compose would not pass the old container's anonymous volume on.

# BUILD_IMAGE needs Rust and a C compiler. RUNTIME_IMAGE is Debian or Ubuntu, with a glibc that is at least as new.
ARG BUILD_IMAGE=rust:1.100-bookworm
ARG RUNTIME_IMAGE=debian:bookworm-slim

# To skip this stage, add `--build-context build=DIRECTORY`, with a directory that contains zoo-server.
# src/deploy/release does so, and adds the licenses of the linked crates there, as zoo-server.*.
FROM ${BUILD_IMAGE} AS build
WORKDIR /source
COPY . .
RUN cargo build --profile dist --locked --bin zoo-server && cp target/dist/zoo-server /zoo-server && rm -r target

# A clone may have Windows line ends, a strict umask or no executable files. This stage removes these differences.
FROM ${RUNTIME_IMAGE} AS files
WORKDIR /tree/share/zoo-server
COPY LICENSE ./
COPY src/deploy/bin/ bin/
COPY src/deploy/container/docker-entrypoint.sh container/
COPY src/deploy/container/entrypoint/ container/entrypoint/
COPY src/deploy/container/tools/ container/tools/
COPY --from=build /zoo-server* ./
RUN install -D zoo-server /tree/bin/zoo-server && rm zoo-server \
    && find . -type f -exec sed -i 's/\r$//' {} + \
    && chmod -R u=rwx,go=rx,a-s /tree \
    && find . -maxdepth 1 -type f -exec chmod 644 bin/zkEnv.sh container/entrypoint/* {} +

# Bitnami's image declares no volumes.
FROM ${RUNTIME_IMAGE} AS bitnami

# Health checks that were written for the official image use these tools. Kerberos needs libgssapi-krb5-2.
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
        ca-certificates curl libgssapi-krb5-2 netcat-openbsd wget \
    && apt-get clean \
    && rm -rf /var/lib/apt/lists/*

# A new volume copies the mode of its directory, so any --user can write to it. appuser is Confluent's name for the user.
RUN groupadd --gid 1000 zookeeper \
    && useradd --uid 1000 --gid zookeeper --home-dir /data --no-create-home --no-log-init zookeeper \
    && useradd --uid 1000 --non-unique --gid zookeeper --home-dir /data --no-create-home --no-log-init appuser \
    && install -d -o zookeeper -g zookeeper /conf \
    && install -d -o zookeeper -g zookeeper -m 1777 /data /datalog /logs /var/lib/zookeeper/data /var/lib/zookeeper/log \
    && install -d -o 1001 -m 1777 /bitnami/zookeeper/data

# The paths of the official image, of Confluent's and of Bitnami's. A file that is mounted through a link lands at its target.
RUN ours=/usr/share/zoo-server tools=/usr/share/zoo-server/container/tools bitnami=/opt/bitnami/scripts/zookeeper \
    && install -d /etc/confluent/docker /opt/bitnami/zookeeper $bitnami \
    && ln -s usr/share/zoo-server /apache-zookeeper-3.9.5-bin \
    && ln -s $ours/container/docker-entrypoint.sh /docker-entrypoint.sh \
    && ln -s $tools/cub $tools/zookeeper-shell /usr/bin/ \
    && ln -s $tools/start-server /etc/confluent/docker/run \
    && ln -s $ours/bin /conf /opt/bitnami/zookeeper/ \
    && ln -s $tools/healthcheck.sh $bitnami/ \
    && ln -s $tools/start-server $bitnami/run.sh \
    && ln -s /docker-entrypoint.sh $bitnami/entrypoint.sh \
    && ln -s $bitnami/run.sh $bitnami/entrypoint.sh /

# The entrypoint has the other defaults, because they differ between the three images.
ENV ZOO_CONF_DIR=/conf \
    ZOO_DATA_DIR=/data \
    ZOO_LOG_DIR=/logs \
    ZOOCFGDIR=/conf \
    IMAGE_STYLE=bitnami \
    PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/usr/share/zoo-server/bin

COPY --from=files /tree/ /usr/

LABEL org.opencontainers.image.title="zoo-server" org.opencontainers.image.licenses="Apache-2.0"
WORKDIR /usr/share/zoo-server
EXPOSE 2181 2888 3888 8080
# There is no USER, as in the official image: the entrypoint needs root to take over a mounted directory. It then
# switches to the user zookeeper, or to Bitnami's 1001.
ENTRYPOINT ["/docker-entrypoint.sh"]
CMD ["zkServer.sh", "start-foreground"]

FROM bitnami
ENV IMAGE_STYLE=official
VOLUME ["/data", "/datalog", "/logs"]
