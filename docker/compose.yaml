# One cluster, each node with a volume of its own. docs/operate/deploy.md says more. In this directory:
#
#   ./cluster.sh up               # three nodes
#   ./cluster.sh up monitoring    # and Prometheus at 127.0.0.1:9090, Grafana at 127.0.0.1:3000
#   ./cluster.sh up full          # and six nodes more, which join while the cluster serves
#   ./cluster.sh down             # stops them all, and keeps the volumes
#
# The script saves the project's name in .env. Run it before you use `docker compose` here, which would otherwise choose `docker`.
#
# New volumes get TLS and tokens; volumes from a release without security stay open (docs/operate/security.md). This copies
# the administrator's connection string:
#
#   docker cp "$(docker compose ps -q tercet1)":/var/lib/tercet-security/admin.tercet .
#
# Node N has HTTP at 127.0.0.1:748N, and the Redis protocol at 127.0.0.1:738N. For Redis's own transactions and pipelines,
# put TERCET_RESP_LAYOUT=single into .env before the first start.
#
# A native client that begins at 127.0.0.1:740N is told where everything is, and goes on to the nodes' own addresses. So these
# are numbers, which a Linux machine reaches too. (Where Docker runs inside a virtual machine, use HTTP or the Redis protocol,
# or run clients in this network.) Settings: tercet.toml and .env.example.
#
# The nodes use epoll under the default seccomp profile of Docker 25 and later. compose.io-uring.yaml allows io_uring.

x-hardened: &hardened
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *hardened
  image: &image ${TERCET_IMAGE:-tercet:latest}
  restart: unless-stopped
  stop_grace_period: 20s
  depends_on: { init: { condition: service_completed_successfully } }

x-file: &file ${TERCET_TOML:-./tercet.toml}:/etc/tercet/tercet.toml:ro
x-security: &security security:/var/lib/tercet-security:ro

# A name without a value is handed on if the shell or .env sets it.
x-environment: &environment
  TERCET_PEERS: 1=${TERCET_NET:-172.31.74}.11:7400,2=${TERCET_NET:-172.31.74}.12:7400,3=${TERCET_NET:-172.31.74}.13:7400
  TERCET_RESP: 0.0.0.0:6379
  # The service `init` writes both files. The second is for `docker compose exec tercet1 tercet ...`.
  TERCET_DEFAULTS: /var/lib/tercet-security/defaults.toml
  TERCET_SERVERS: &servers "@/var/lib/tercet-security/servers"
# make docs: settings
  TERCET_ENGINES:
  TERCET_SHARDS:
  TERCET_ZONE:
  TERCET_NON_VOTING:
  TERCET_HTTP_CONNECTIONS:
  TERCET_RESP_CONNECTIONS:
  TERCET_RESP_LAYOUT:
  TERCET_CORS_ORIGINS:
  TERCET_SECURITY:
  TERCET_NODE_SECRET:
  TERCET_TLS_NAMES:
  TERCET_TLS_CERT:
  TERCET_TLS_KEY:
  TERCET_CLIENT_CA:
  TERCET_JWT_KEYS:
  TERCET_JWT_ISSUER:
  TERCET_JWT_AUDIENCE:
  TERCET_AUDIT_LOG:
  TERCET_CORES:
  TERCET_MEMORY:
  TERCET_PIN:
  TERCET_IO:
  TERCET_WAL:
  TERCET_GROUP_COMMIT:
  TERCET_SEGMENT_SIZE:
  TERCET_SEGMENTS_MAX:
  TERCET_CACHE_SIZE:
  TERCET_RESTORE_FROM:
  TERCET_RESTORE_IDENTITY:
  TERCET_QUEUE_MEMORY:
  TERCET_QUEUE_DISK:
  TERCET_ELECTION_TIMEOUT_MIN_MS:
  TERCET_ELECTION_TIMEOUT_MAX_MS:
  TERCET_HEARTBEAT_MS:
  TERCET_STATE_CHECK_MS:
  TERCET_LEVEL_MAX:
  TERCET_READS:
  TERCET_LOG:
  TERCET_LOG_FORMAT:
  TERCET_SLOW_MS:
  TERCET_OTLP:
  TERCET_TRACE_ONE_IN:
# end

# Adds a node to the cluster, and ends. A node that belongs to it already is left alone.
x-add: &add
  <<: *hardened
  image: *image
  profiles: [full]
  entrypoint: [tercet, cluster, add-node, --no-wait]
  environment:
    TERCET_SERVERS: *servers
  volumes: [*security]
  # The cluster or the node may not be there yet.
  restart: on-failure:20
  healthcheck: { disable: true }
  networks: [tercet]

services:
  # Creates the node secret and the admin token if the data volumes are empty, or if TERCET_SECURITY asks for security.
  init:
    <<: *hardened
    image: *image
    entrypoint: [tercet, provision, nodes]
    command:
      - --dir=/var/lib/tercet-security
      - --scraper-dir=/var/lib/tercet-scraper
      - --defaults=/usr/share/tercet/defaults.toml
      - --data-dir=/data/1
      - --data-dir=/data/2
      - --data-dir=/data/3
    environment:
      TERCET_SERVERS: ${TERCET_NET:-172.31.74}.11:7400,${TERCET_NET:-172.31.74}.12:7400,${TERCET_NET:-172.31.74}.13:7400
      TERCET_SECURITY:
    volumes:
      - security:/var/lib/tercet-security
      - scraper:/var/lib/tercet-scraper
      - tercet1:/data/1:ro
      - tercet2:/data/2:ro
      - tercet3:/data/3:ro
    healthcheck: { disable: true }
    network_mode: none

  tercet1:
    <<: *node
    build:
      context: ..
      dockerfile: docker/Dockerfile
      args: { BUILD_IMAGE: "${BUILD_IMAGE:-rust:1-bookworm}" }
    environment:
      <<: *environment
      TERCET_NODE: 1
      TERCET_ADVERTISE: ${TERCET_NET:-172.31.74}.11:7400
    ports:
      - "${TERCET_PUBLISH:-127.0.0.1}:7401:7400"
      - "${TERCET_PUBLISH:-127.0.0.1}:7481:7480"
      - "${TERCET_PUBLISH:-127.0.0.1}:7381:6379"
    volumes: ["tercet1:/var/lib/tercet", *file, *security]
    networks: { tercet: { ipv4_address: "${TERCET_NET:-172.31.74}.11" } }
  tercet2:
    <<: *node
    environment:
      <<: *environment
      TERCET_NODE: 2
      TERCET_ADVERTISE: ${TERCET_NET:-172.31.74}.12:7400
    ports:
      - "${TERCET_PUBLISH:-127.0.0.1}:7402:7400"
      - "${TERCET_PUBLISH:-127.0.0.1}:7482:7480"
      - "${TERCET_PUBLISH:-127.0.0.1}:7382:6379"
    volumes: ["tercet2:/var/lib/tercet", *file, *security]
    networks: { tercet: { ipv4_address: "${TERCET_NET:-172.31.74}.12" } }
  tercet3:
    <<: *node
    environment:
      <<: *environment
      TERCET_NODE: 3
      TERCET_ADVERTISE: ${TERCET_NET:-172.31.74}.13:7400
    ports:
      - "${TERCET_PUBLISH:-127.0.0.1}:7403:7400"
      - "${TERCET_PUBLISH:-127.0.0.1}:7483:7480"
      - "${TERCET_PUBLISH:-127.0.0.1}:7383:6379"
    volumes: ["tercet3:/var/lib/tercet", *file, *security]
    networks: { tercet: { ipv4_address: "${TERCET_NET:-172.31.74}.13" } }

  # All processes of a user share what may be locked, also across containers: so each of these is another user.
  tercet4:
    <<: *node
    profiles: [full]
    user: "10004:10001"
    environment:
      <<: *environment
      TERCET_NODE: 4
      TERCET_ADVERTISE: ${TERCET_NET:-172.31.74}.14:7400
      TERCET_PEERS: 1=${TERCET_NET:-172.31.74}.11:7400,4=${TERCET_NET:-172.31.74}.14:7400
    ports:
      - "${TERCET_PUBLISH:-127.0.0.1}:7404:7400"
      - "${TERCET_PUBLISH:-127.0.0.1}:7484:7480"
      - "${TERCET_PUBLISH:-127.0.0.1}:7384:6379"
    volumes: ["tercet4:/var/lib/tercet", *file, *security]
    networks: { tercet: { ipv4_address: "${TERCET_NET:-172.31.74}.14", aliases: [tercet-full] } }
  tercet5:
    <<: *node
    profiles: [full]
    user: "10005:10001"
    environment:
      <<: *environment
      TERCET_NODE: 5
      TERCET_ADVERTISE: ${TERCET_NET:-172.31.74}.15:7400
      TERCET_PEERS: 1=${TERCET_NET:-172.31.74}.11:7400,5=${TERCET_NET:-172.31.74}.15:7400
    ports:
      - "${TERCET_PUBLISH:-127.0.0.1}:7405:7400"
      - "${TERCET_PUBLISH:-127.0.0.1}:7485:7480"
      - "${TERCET_PUBLISH:-127.0.0.1}:7385:6379"
    volumes: ["tercet5:/var/lib/tercet", *file, *security]
    networks: { tercet: { ipv4_address: "${TERCET_NET:-172.31.74}.15", aliases: [tercet-full] } }
  tercet6:
    <<: *node
    profiles: [full]
    user: "10006:10001"
    environment:
      <<: *environment
      TERCET_NODE: 6
      TERCET_ADVERTISE: ${TERCET_NET:-172.31.74}.16:7400
      TERCET_PEERS: 1=${TERCET_NET:-172.31.74}.11:7400,6=${TERCET_NET:-172.31.74}.16:7400
    ports:
      - "${TERCET_PUBLISH:-127.0.0.1}:7406:7400"
      - "${TERCET_PUBLISH:-127.0.0.1}:7486:7480"
      - "${TERCET_PUBLISH:-127.0.0.1}:7386:6379"
    volumes: ["tercet6:/var/lib/tercet", *file, *security]
    networks: { tercet: { ipv4_address: "${TERCET_NET:-172.31.74}.16", aliases: [tercet-full] } }
  tercet7:
    <<: *node
    profiles: [full]
    user: "10007:10001"
    environment:
      <<: *environment
      TERCET_NODE: 7
      TERCET_ADVERTISE: ${TERCET_NET:-172.31.74}.17:7400
      TERCET_PEERS: 1=${TERCET_NET:-172.31.74}.11:7400,7=${TERCET_NET:-172.31.74}.17:7400
    ports:
      - "${TERCET_PUBLISH:-127.0.0.1}:7407:7400"
      - "${TERCET_PUBLISH:-127.0.0.1}:7487:7480"
      - "${TERCET_PUBLISH:-127.0.0.1}:7387:6379"
    volumes: ["tercet7:/var/lib/tercet", *file, *security]
    networks: { tercet: { ipv4_address: "${TERCET_NET:-172.31.74}.17", aliases: [tercet-full] } }
  tercet8:
    <<: *node
    profiles: [full]
    user: "10008:10001"
    environment:
      <<: *environment
      TERCET_NODE: 8
      TERCET_ADVERTISE: ${TERCET_NET:-172.31.74}.18:7400
      TERCET_PEERS: 1=${TERCET_NET:-172.31.74}.11:7400,8=${TERCET_NET:-172.31.74}.18:7400
    ports:
      - "${TERCET_PUBLISH:-127.0.0.1}:7408:7400"
      - "${TERCET_PUBLISH:-127.0.0.1}:7488:7480"
      - "${TERCET_PUBLISH:-127.0.0.1}:7388:6379"
    volumes: ["tercet8:/var/lib/tercet", *file, *security]
    networks: { tercet: { ipv4_address: "${TERCET_NET:-172.31.74}.18", aliases: [tercet-full] } }
  tercet9:
    <<: *node
    profiles: [full]
    user: "10009:10001"
    environment:
      <<: *environment
      TERCET_NODE: 9
      TERCET_ADVERTISE: ${TERCET_NET:-172.31.74}.19:7400
      TERCET_PEERS: 1=${TERCET_NET:-172.31.74}.11:7400,9=${TERCET_NET:-172.31.74}.19:7400
    ports:
      - "${TERCET_PUBLISH:-127.0.0.1}:7409:7400"
      - "${TERCET_PUBLISH:-127.0.0.1}:7489:7480"
      - "${TERCET_PUBLISH:-127.0.0.1}:7389:6379"
    volumes: ["tercet9:/var/lib/tercet", *file, *security]
    networks: { tercet: { ipv4_address: "${TERCET_NET:-172.31.74}.19", aliases: [tercet-full] } }

  add4: { <<: *add, depends_on: [tercet4], command: ["${TERCET_NET:-172.31.74}.14:7400"] }
  add5: { <<: *add, depends_on: [tercet5], command: ["${TERCET_NET:-172.31.74}.15:7400"] }
  add6: { <<: *add, depends_on: [tercet6], command: ["${TERCET_NET:-172.31.74}.16:7400"] }
  add7: { <<: *add, depends_on: [tercet7], command: ["${TERCET_NET:-172.31.74}.17:7400"] }
  add8: { <<: *add, depends_on: [tercet8], command: ["${TERCET_NET:-172.31.74}.18:7400"] }
  add9: { <<: *add, depends_on: [tercet9], command: ["${TERCET_NET:-172.31.74}.19:7400"] }

  # Gives Prometheus a token that can only read metrics, and ends. It does nothing in an open cluster.
  scraper-token:
    <<: *add
    profiles: [monitoring]
    depends_on: [tercet1]
    entrypoint: [tercet, provision, scraper, --dir=/var/lib/tercet-scraper]
    volumes: [*security, "scraper:/var/lib/tercet-scraper"]
  prometheus:
    <<: *hardened
    profiles: [monitoring]
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v2.53.0}
    restart: unless-stopped
    depends_on: { init: { condition: service_completed_successfully } }
    # Only a cluster with a node secret has a ca.pem.
    entrypoint:
      - /bin/sh
      - -c
      - |
        config=/etc/prometheus/prometheus.yml
        [ ! -e /var/lib/tercet-scraper/ca.pem ] || config=/etc/prometheus-tls.yml
        exec /bin/prometheus --config.file=$$config --storage.tsdb.path=/prometheus
    group_add: ["10001"]
    ports: ["${TERCET_PUBLISH:-127.0.0.1}:9090:9090"]
    volumes:
      - ./monitoring:/etc/prometheus:ro
      - ./prometheus-tls.yml:/etc/prometheus-tls.yml:ro
      - scraper:/var/lib/tercet-scraper:ro
      - prometheus:/prometheus
    networks: [tercet]
  grafana:
    <<: *hardened
    profiles: [monitoring]
    image: ${GRAFANA_IMAGE:-grafana/grafana:11.1.0}
    restart: unless-stopped
    environment:
      # Anybody on this machine may look.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/provisioning/dashboards/tercet.json
    ports: ["${TERCET_PUBLISH:-127.0.0.1}:3000:3000"]
    volumes: ["./monitoring/grafana:/etc/grafana/provisioning:ro", "grafana:/var/lib/grafana"]
    tmpfs: [/tmp]
    networks: [tercet]

networks:
  tercet:
    ipam:
      config:
        # Who has no address of its own gets one above the nodes'.
        - { subnet: "${TERCET_NET:-172.31.74}.0/24", ip_range: "${TERCET_NET:-172.31.74}.128/25", gateway: "${TERCET_NET:-172.31.74}.1" }

volumes:
  tercet1:
  tercet2:
  tercet3:
  tercet4:
  tercet5:
  tercet6:
  tercet7:
  tercet8:
  tercet9:
  security:
  scraper:
  prometheus:
  grafana:
