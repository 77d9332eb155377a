# Three nodes with TLS on one machine, and Prometheus in the profile "metrics". deploy/README.md has the steps.
#
# On the host, the APIs have the ports 7070, 7080 and 7090, and HTTP has 7071, 7081 and 7091.
# Variables like PORT_A and HTTP_PORT_A change them.
# Untrusted networks must reach only the proxy, and none of these ports: see proxy/public.conf.

x-node: &node
  image: ${CHORALE_IMAGE:-chorale:dev}
  restart: unless-stopped
  # More than CHORALE_SHUTDOWN_TIMEOUT, which is 8 s in the image.
  stop_grace_period: 15s
  read_only: true
  cap_drop: [ALL]
  group_add: &key-readers ["${KEY_GROUP:?name the group that can read the keys, as in deploy/README.md}"]

x-environment: &environment
  CHORALE_JOIN: chorale-a:7073,chorale-b:7073,chorale-c:7073
  CHORALE_TLS_CA: /certs/ca.crt
  CHORALE_TLS_CLIENT_CA: /certs/client-ca.crt
  CHORALE_TLS_CERT: /certs/node.crt
  CHORALE_TLS_KEY: /certs/node.key
  CHORALE_GOSSIP_KEY_FILE: /certs/gossip.key

services:
  chorale-a:
    <<: *node
    environment:
      <<: *environment
      CHORALE_ID: chorale-a
      CHORALE_ADVERTISE: chorale-a
    ports: ["127.0.0.1:${PORT_A:-7070}:7070", "127.0.0.1:${HTTP_PORT_A:-7071}:7071"]
    volumes: ["a:/data", "./chorale-certs:/certs:ro"]

  chorale-b:
    <<: *node
    environment:
      <<: *environment
      CHORALE_ID: chorale-b
      CHORALE_ADVERTISE: chorale-b
    ports: ["127.0.0.1:${PORT_B:-7080}:7070", "127.0.0.1:${HTTP_PORT_B:-7081}:7071"]
    volumes: ["b:/data", "./chorale-certs:/certs:ro"]

  chorale-c:
    <<: *node
    environment:
      <<: *environment
      CHORALE_ID: chorale-c
      CHORALE_ADVERTISE: chorale-c
    ports: ["127.0.0.1:${PORT_C:-7090}:7070", "127.0.0.1:${HTTP_PORT_C:-7091}:7071"]
    volumes: ["c:/data", "./chorale-certs:/certs:ro"]

  prometheus:
    profiles: [metrics]
    image: ${PROMETHEUS_IMAGE:-prom/prometheus}
    command: ["--config.file=/monitoring/prometheus.yaml", "--storage.tsdb.path=/prometheus"]
    restart: unless-stopped
    group_add: *key-readers
    ports: ["127.0.0.1:${PROMETHEUS_PORT:-9090}:9090"]
    volumes:
      - ./monitoring:/monitoring:ro
      # Don't mount the whole directory: it contains the nodes' key, which has all rights.
      - ./chorale-certs/ca.crt:/certs/ca.crt:ro
      - ./chorale-certs/prometheus.crt:/certs/prometheus.crt:ro
      - ./chorale-certs/prometheus.key:/certs/prometheus.key:ro

volumes:
  a:
  b:
  c:
