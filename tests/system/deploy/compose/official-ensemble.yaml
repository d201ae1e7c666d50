# Three members in the style of the official image. Only the image has been changed.

services:
  zk1:
    image: ${IMAGE}
    hostname: zk1
    ports: ["2181:2181"]
    environment:
      ZOO_MY_ID: 1
      ZOO_SERVERS: server.1=zk1:2888:3888;2181 server.2=zk2:2888:3888;2181 server.3=zk3:2888:3888;2181
    volumes: ["zk1-data:/data", "zk1-log:/datalog"]
    healthcheck:
      test: [CMD, zkServer.sh, status]
      interval: 2s
      retries: 60
  zk2:
    image: ${IMAGE}
    hostname: zk2
    ports: ["2182:2181"]
    environment:
      ZOO_MY_ID: 2
      ZOO_SERVERS: server.1=zk1:2888:3888;2181 server.2=zk2:2888:3888;2181 server.3=zk3:2888:3888;2181
    volumes: ["zk2-data:/data", "zk2-log:/datalog"]
    healthcheck:
      test: wget -qO- localhost:8080/commands/ruok
      interval: 2s
      retries: 60
  zk3:
    image: ${IMAGE}
    hostname: zk3
    ports: ["2183:2181"]
    environment:
      ZOO_MY_ID: 3
      ZOO_SERVERS: server.1=zk1:2888:3888;2181 server.2=zk2:2888:3888;2181 server.3=zk3:2888:3888;2181
    volumes: ["zk3-data:/data", "zk3-log:/datalog"]
    healthcheck:
      test: ./bin/zkCli.sh ls /
      interval: 2s
      retries: 60

volumes:
  zk1-data:
  zk1-log:
  zk2-data:
  zk2-log:
  zk3-data:
  zk3-log:
