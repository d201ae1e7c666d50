# Adds the volumes of Confluent's image cp-zookeeper to the image that has none. See the Dockerfile.

ARG BASE_IMAGE=zoo-server:bitnami
FROM ${BASE_IMAGE}
ENV IMAGE_STYLE=confluent
VOLUME ["/var/lib/zookeeper/data", "/var/lib/zookeeper/log", "/etc/zookeeper/secrets"]
