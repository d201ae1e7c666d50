# One server in the style of Confluent's cp-zookeeper. Only the image has been changed.

services:
  zk1:
    image: ${IMAGE}
    hostname: zk1
    ports: ["2181:32181"]
    environment:
      ZOOKEEPER_CLIENT_PORT: 32181
      ZOOKEEPER_TICK_TIME: 2000
      KAFKA_OPTS: -Dzookeeper.4lw.commands.whitelist=ruok
    volumes: ["zk1-data:/var/lib/zookeeper/data", "zk1-log:/var/lib/zookeeper/log"]
    healthcheck:
      test: echo ruok | nc localhost 32181 | grep imok
      interval: 2s
      retries: 60

volumes:
  zk1-data:
  zk1-log:
