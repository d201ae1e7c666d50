# One server in the style of Bitnami's image. Only the image has been changed.

services:
  zk1:
    image: ${IMAGE}
    hostname: zk1
    ports: ["2181:2181"]
    environment:
      ALLOW_ANONYMOUS_LOGIN: "yes"
    volumes: ["zk1-data:/bitnami"]
    healthcheck:
      test: [CMD, /opt/bitnami/scripts/zookeeper/healthcheck.sh]
      interval: 2s
      retries: 60

volumes:
  zk1-data:
