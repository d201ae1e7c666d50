# Three members in the style of Confluent's cp-zookeeper. Only the image has been changed.

services:
  zk1:
    image: ${IMAGE}
    hostname: zk1
    ports: ["2181:12181"]
    environment:
      ZOOKEEPER_SERVER_ID: 1
      ZOOKEEPER_CLIENT_PORT: 12181
      ZOOKEEPER_TICK_TIME: 2000
      ZOOKEEPER_SERVERS: zk1:12888:13888;zk2:22888:23888;zk3:32888:33888
    volumes: ["zk1-data:/var/lib/zookeeper/data", "zk1-log:/var/lib/zookeeper/log"]
    healthcheck:
      test: [CMD, cub, zk-ready, "localhost:12181", "10"]
      interval: 2s
      retries: 60
  zk2:
    image: ${IMAGE}
    hostname: zk2
    ports: ["2182:22181"]
    environment:
      ZOOKEEPER_SERVER_ID: 2
      ZOOKEEPER_CLIENT_PORT: 22181
      ZOOKEEPER_TICK_TIME: 2000
      ZOOKEEPER_SERVERS: zk1:12888:13888;zk2:22888:23888;zk3:32888:33888
    volumes: ["zk2-data:/var/lib/zookeeper/data", "zk2-log:/var/lib/zookeeper/log"]
    healthcheck:
      test: zookeeper-shell localhost:22181 ls / | grep zookeeper
      interval: 2s
      retries: 60
  zk3:
    image: ${IMAGE}
    hostname: zk3
    ports: ["2183:32181"]
    environment:
      ZOOKEEPER_SERVER_ID: 3
      ZOOKEEPER_CLIENT_PORT: 32181
      ZOOKEEPER_TICK_TIME: 2000
      ZOOKEEPER_SERVERS: zk1:12888:13888;zk2:22888:23888;zk3:32888:33888
    volumes: ["zk3-data:/var/lib/zookeeper/data", "zk3-log:/var/lib/zookeeper/log"]
    healthcheck:
      test: echo srvr | nc localhost 32181 | grep Mode
      interval: 2s
      retries: 60

volumes:
  zk1-data:
  zk1-log:
  zk2-data:
  zk2-log:
  zk3-data:
  zk3-log:
