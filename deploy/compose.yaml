# Three nodes on one machine, with the image of `make image` or of CHORALE_IMAGE. On the host, the
# APIs have the ports 7070, 7080 and 7090, and HTTP has 7071, 7081 and 7091.
# Variables like CHORALE_PORT_A and CHORALE_HTTP_PORT_A change them.
version: "3.8"

x-node: &node
  image: ${CHORALE_IMAGE:-chorale:dev}
  restart: unless-stopped
  # More than CHORALE_SHUTDOWN_TIMEOUT, which is 8 s in the image.
  stop_grace_period: 15s

x-environment: &environment
  # Plain text, for trying Chorale on one machine. README.md explains how to use TLS.
  CHORALE_INSECURE: "true"
  CHORALE_BOOTSTRAP_EXPECT: "3"
  CHORALE_JOIN: chorale-a:7073,chorale-b:7073,chorale-c:7073

services:
  chorale-a:
    <<: *node
    environment:
      <<: *environment
      CHORALE_ID: chorale-a
      CHORALE_ADVERTISE: chorale-a
    ports: ["127.0.0.1:${CHORALE_PORT_A:-7070}:7070", "127.0.0.1:${CHORALE_HTTP_PORT_A:-7071}:7071"]
    volumes: ["a:/data"]

  chorale-b:
    <<: *node
    environment:
      <<: *environment
      CHORALE_ID: chorale-b
      CHORALE_ADVERTISE: chorale-b
    ports: ["127.0.0.1:${CHORALE_PORT_B:-7080}:7070", "127.0.0.1:${CHORALE_HTTP_PORT_B:-7081}:7071"]
    volumes: ["b:/data"]

  chorale-c:
    <<: *node
    environment:
      <<: *environment
      CHORALE_ID: chorale-c
      CHORALE_ADVERTISE: chorale-c
    ports: ["127.0.0.1:${CHORALE_PORT_C:-7090}:7070", "127.0.0.1:${CHORALE_HTTP_PORT_C:-7091}:7071"]
    volumes: ["c:/data"]

volumes:
  a:
  b:
  c:
