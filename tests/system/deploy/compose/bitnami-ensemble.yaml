# Three members in the style of Bitnami's image. Only the image has been changed.

services:
  zk1:
    image: ${IMAGE}
    hostname: zk1
    ports: ["2181:2181"]
    environment:
      ALLOW_ANONYMOUS_LOGIN: "yes"
      ZOO_RECONFIG_ENABLED: "yes"
      ZOO_SERVER_ID: 1
      ZOO_SERVERS: 0.0.0.0:2888:3888,zk2:2888:3888,zk3:2888:3888
    volumes: ["zk1-data:/bitnami"]
    healthcheck:
      test: [CMD, /opt/bitnami/scripts/zookeeper/healthcheck.sh]
      interval: 2s
      retries: 60
  zk2:
    image: ${IMAGE}
    hostname: zk2
    ports: ["2182:2181"]
    environment:
      ALLOW_ANONYMOUS_LOGIN: "yes"
      ZOO_RECONFIG_ENABLED: "yes"
      ZOO_SERVER_ID: 2
      ZOO_SERVERS: zk1:2888:3888,0.0.0.0:2888:3888,zk3:2888:3888
    volumes: ["zk2-data:/bitnami"]
    healthcheck:
      test: [CMD, /opt/bitnami/zookeeper/bin/zkServer.sh, status]
      interval: 2s
      retries: 60
  zk3:
    image: ${IMAGE}
    hostname: zk3
    ports: ["2183:2181"]
    environment:
      ALLOW_ANONYMOUS_LOGIN: "yes"
      ZOO_RECONFIG_ENABLED: "yes"
      ZOO_SERVER_ID: 3
      ZOO_SERVERS: zk1:2888:3888,zk2:2888:3888,0.0.0.0:2888:3888
    volumes: ["zk3-data:/bitnami"]
    healthcheck:
      test: curl -f localhost:8080/commands/ruok
      interval: 2s
      retries: 60

volumes:
  zk1-data:
  zk2-data:
  zk3-data:
