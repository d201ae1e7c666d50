# One server in the style of the official image. Only the image has been changed.

services:
  zk1:
    image: ${IMAGE}
    hostname: zk1
    ports: ["2181:2181"]
    environment:
      ZOO_4LW_COMMANDS_WHITELIST: ruok
    volumes: ["zk1-data:/data", "zk1-log:/datalog"]
    healthcheck:
      test: echo ruok | nc -w 2 localhost 2181 | grep imok
      interval: 2s
      retries: 60

volumes:
  zk1-data:
  zk1-log:
