# Three nodes of one cluster, each with a volume of its own. From the tree's root:
#
#   docker compose -f docker/compose.yaml up -d
#   docker compose -f docker/compose.yaml ps          # three times "healthy"
#
# The old docker-compose (v1) reads the seccomp profile relative to where it is called: call it in docker/, as
# `make up` does. HTTP is at 127.0.0.1:7481 to 7483. A client that begins at 127.0.0.1:7401 to 7403 is told where everything is and goes on
# to the nodes' own addresses: so these are numbers of a network of their own, which a Linux machine reaches too. (A machine
# that runs Docker inside a virtual one does not: there, run clients in a container of this network.) If
# the network is taken, name another: TERCET_NET=10.99.0.
#
# With --profile monitoring there are Prometheus at 127.0.0.1:9090 and Grafana at 127.0.0.1:3000, too.
version: "3.8"

x-node: &node
  image: ${TERCET_IMAGE:-tercet:latest}
  build:
    context: ..
    dockerfile: docker/Dockerfile
    args:
      BUILD_IMAGE: ${BUILD_IMAGE:-rust:1-bookworm}
      RUN_IMAGE: ${RUN_IMAGE:-debian:bookworm-slim}
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt:
    - no-new-privileges:true
    # Docker's own profile forbids io_uring.
    - seccomp:./seccomp.json
  ulimits:
    # What the rings may lock. More than the Docker engine itself may have can't be given.
    memlock: ${TERCET_MEMLOCK:-8388608}
  stop_grace_period: 20s

x-environment: &environment
  TERCET_PEERS: 1=${TERCET_NET:-172.31.74}.11:7400,2=${TERCET_NET:-172.31.74}.12:7400,3=${TERCET_NET:-172.31.74}.13:7400
  TERCET_CORES: ${TERCET_CORES:-1}
  # Containers share the machine's CPUs.
  TERCET_PIN: ${TERCET_PIN:-none}
  TERCET_LOG: ${TERCET_LOG:-info}

services:
  tercet1:
    <<: *node
    hostname: tercet1
    environment: { <<: *environment, TERCET_NODE: 1 }
    ports: ["127.0.0.1:7401:7400", "127.0.0.1:7481:7480"]
    volumes: ["tercet1:/var/lib/tercet"]
    networks: { tercet: { ipv4_address: "${TERCET_NET:-172.31.74}.11" } }
  tercet2:
    <<: *node
    hostname: tercet2
    environment: { <<: *environment, TERCET_NODE: 2 }
    ports: ["127.0.0.1:7402:7400", "127.0.0.1:7482:7480"]
    volumes: ["tercet2:/var/lib/tercet"]
    networks: { tercet: { ipv4_address: "${TERCET_NET:-172.31.74}.12" } }
  tercet3:
    <<: *node
    hostname: tercet3
    environment: { <<: *environment, TERCET_NODE: 3 }
    ports: ["127.0.0.1:7403:7400", "127.0.0.1:7483:7480"]
    volumes: ["tercet3:/var/lib/tercet"]
    networks: { tercet: { ipv4_address: "${TERCET_NET:-172.31.74}.13" } }

  prometheus:
    profiles: [monitoring]
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v2.53.0}
    restart: unless-stopped
    cap_drop: [ALL]
    ports: ["127.0.0.1:9090:9090"]
    volumes: ["./monitoring:/etc/prometheus:ro", "prometheus:/prometheus"]
    networks: [tercet]
  grafana:
    profiles: [monitoring]
    image: ${GRAFANA_IMAGE:-grafana/grafana:11.1.0}
    restart: unless-stopped
    cap_drop: [ALL]
    environment:
      # Anybody on this machine may look.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/provisioning/dashboards/tercet.json
    ports: ["127.0.0.1:3000:3000"]
    volumes: ["./monitoring/grafana:/etc/grafana/provisioning:ro"]
    networks: [tercet]

networks:
  tercet:
    ipam:
      config:
        - subnet: ${TERCET_NET:-172.31.74}.0/24

volumes:
  tercet1:
  tercet2:
  tercet3:
  prometheus:
