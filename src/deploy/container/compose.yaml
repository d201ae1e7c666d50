# An ensemble of three members. Build the image first; see the Dockerfile.
#
#   docker compose -p zoo -f src/deploy/container/compose.yaml up -d
#
# Clients on this machine connect to 127.0.0.1:2181,127.0.0.1:2182,127.0.0.1:2183. The web console is at
# http://127.0.0.1:8081/. Every container on the ensemble's network can reach the unprotected ports between servers.

x-member: &member
  image: ${ZOO_IMAGE:-zoo-server}
  restart: unless-stopped
  user: "1000:1000"
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  healthcheck:
    test: [CMD, zkServer.sh, status]
    interval: 5s
    timeout: 10s
    # A start takes about 1.5 s for each million znodes.
    start_period: 60s

x-environment: &environment
  ZOO_SERVERS: server.1=zoo1:2888:3888;2181 server.2=zoo2:2888:3888;2181 server.3=zoo3:2888:3888;2181
  # Your browser reaches a container from another address. This lets the console show it znodes and clients.
  ZOO_CFG_EXTRA: admin.serverAddress=0.0.0.0

services:
  zoo1:
    <<: *member
    hostname: zoo1
    environment: {<<: *environment, ZOO_MY_ID: 1}
    ports: ["127.0.0.1:2181:2181", "127.0.0.1:8081:8080"]
    volumes: ["zoo1-data:/data", "zoo1-datalog:/datalog"]
  zoo2:
    <<: *member
    hostname: zoo2
    environment: {<<: *environment, ZOO_MY_ID: 2}
    ports: ["127.0.0.1:2182:2181", "127.0.0.1:8082:8080"]
    volumes: ["zoo2-data:/data", "zoo2-datalog:/datalog"]
  zoo3:
    <<: *member
    hostname: zoo3
    environment: {<<: *environment, ZOO_MY_ID: 3}
    ports: ["127.0.0.1:2183:2181", "127.0.0.1:8083:8080"]
    volumes: ["zoo3-data:/data", "zoo3-datalog:/datalog"]

volumes:
  zoo1-data:
  zoo1-datalog:
  zoo2-data:
  zoo2-datalog:
  zoo3-data:
  zoo3-datalog:
