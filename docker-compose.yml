# A cluster of six nodes and three sentinels:
#
#   docker compose up -d --wait        builds the image, and returns when the cluster serves
#   redis-cli -c -p 7000               from this machine
#   redis-cli -p 7401                  without cluster support (docs/operate/proxy.md)
#   docker compose exec cli redis-cli -c -h node1 -p 7000         from inside
#   curl http://127.0.0.1:9121/metrics                            metrics (docs/operate/monitoring.md)
#
# A Redis Sentinel setup with one master, two replicas and three sentinels, with or without the cluster:
#
#   docker compose --profile sentinel up -d redis-master redis-replica-1 redis-replica-2 \
#       sentinel-1 sentinel-2 sentinel-3
#
# Each process announces its container's DNS name, which is stable when IP addresses change. Clients that use a
# published port arrive from the network's gateway and cannot resolve these names, so they are given 127.0.0.1
# (announce-to). A node's internal and published ports must therefore match. Ports are published only on the host's
# loopback interface, because there is no password unless SLOTWARD_REQUIREPASS and SLOTWARD_MASTERAUTH are set
# (docs/deploy/docker.md).
#
# Prometheus, Grafana, dashboards and alerts (docs/operate/monitoring.md):
#
#   docker compose --profile monitoring up -d          http://127.0.0.1:3000 and http://127.0.0.1:9090
#
# Backups of the cluster, into a volume: docker compose --profile backup up -d
#
# Two small regions (docs/operate/regions.md): docker compose --profile regions run --rm regions
#
# Two regions that both accept writes (docs/operate/active-active.md): docker compose --profile active run --rm active
#
# See docs/operate/drills.md for failure drills.

x-service: &service
  # Built once; the other services find it in the cache.
  image: slotward
  build: &build
    context: .
    args:
      # `yes` takes three times as long to build, but the binary uses less CPU time (docs/deploy/docker.md).
      OPTIMISE: ${OPTIMISE:-no}
  restart: unless-stopped
  # Leaves time for a master to hand over before it exits.
  stop_grace_period: 20s
  logging: &logging
    driver: json-file
    options:
      max-size: 10m
      max-file: "3"

# Variables without a value are passed on from the shell or from `.env`.
x-access: &access
  SLOTWARD_REQUIREPASS:
  SLOTWARD_MASTERAUTH:
  SLOTWARD_ANNOUNCE_TO: ${SLOTWARD_ANNOUNCE_TO:-gateway 127.0.0.1}

x-tool-login: &tool-login
  SLOTWARD_CLI_PASS: ${SLOTWARD_REQUIREPASS:-}

# `always` keeps every acknowledged write through a power cut. `everysec` is faster, and may lose the last second.
x-durability: &durability
  SLOTWARD_APPENDONLY: "yes"
  SLOTWARD_APPENDFSYNC: ${APPENDFSYNC:-always}

x-node: &node
  <<: *service
  depends_on:
    - sentinel1
    - sentinel2
    - sentinel3
  environment:
    <<: [*access, *durability]
    SLOTWARD_CLUSTER_ENABLED: "yes"
    SLOTWARD_SENTINELS: sentinel1:26379 sentinel2:26380 sentinel3:26381

x-sentinel: &sentinel
  <<: *service
  environment:
    <<: *access
    SLOTWARD_PEERS: sentinel1:26379 sentinel2:26380 sentinel3:26381

x-plain-node: &plain-node
  <<: *service
  profiles: [sentinel]
  environment:
    <<: [*access, *durability]
    SLOTWARD_PROXY_PORT: "6779"

x-plain-sentinel: &plain-sentinel
  <<: *service
  profiles: [sentinel]
  command: [redis-sentinel, /etc/slotward/sentinel.conf, --sentinel, auth-pass, mymaster, "${SLOTWARD_REQUIREPASS:-}"]

x-region-node: &region-node
  <<: *service
  profiles: [regions]
  depends_on:
    region-certificates: {condition: service_completed_successfully}
  environment:
    <<: [*access, *durability]
    SLOTWARD_CLUSTER_ENABLED: "yes"
    SLOTWARD_REGION_PORT: "7443"
    SLOTWARD_REGION_CERT_FILE: /certificates/node.crt
    SLOTWARD_REGION_KEY_FILE: /certificates/node.key
    SLOTWARD_REGION_CA_CERT_FILE: /certificates/ca.crt

services:
  node1:
    <<: *node
    hostname: node1
    command: [redis-server, --port, "7000", --proxy-port, "7400", --proxy-read-port, "7600", --announce-ip, node1]
    ports: ["127.0.0.1:7000:7000", "127.0.0.1:7400:7400", "127.0.0.1:7600:7600"]
    volumes: ["node1:/data"]

  node2:
    <<: *node
    hostname: node2
    command: [redis-server, --port, "7001", --proxy-port, "7401", --proxy-read-port, "7601", --announce-ip, node2]
    ports: ["127.0.0.1:7001:7001", "127.0.0.1:7401:7401", "127.0.0.1:7601:7601"]
    volumes: ["node2:/data"]

  node3:
    <<: *node
    hostname: node3
    command: [redis-server, --port, "7002", --proxy-port, "7402", --proxy-read-port, "7602", --announce-ip, node3]
    ports: ["127.0.0.1:7002:7002", "127.0.0.1:7402:7402", "127.0.0.1:7602:7602"]
    volumes: ["node3:/data"]

  node4:
    <<: *node
    hostname: node4
    command: [redis-server, --port, "7003", --proxy-port, "7403", --proxy-read-port, "7603", --announce-ip, node4]
    ports: ["127.0.0.1:7003:7003", "127.0.0.1:7403:7403", "127.0.0.1:7603:7603"]
    volumes: ["node4:/data"]

  node5:
    <<: *node
    hostname: node5
    command: [redis-server, --port, "7004", --proxy-port, "7404", --proxy-read-port, "7604", --announce-ip, node5]
    ports: ["127.0.0.1:7004:7004", "127.0.0.1:7404:7404", "127.0.0.1:7604:7604"]
    volumes: ["node5:/data"]

  node6:
    <<: *node
    hostname: node6
    command: [redis-server, --port, "7005", --proxy-port, "7405", --proxy-read-port, "7605", --announce-ip, node6]
    ports: ["127.0.0.1:7005:7005", "127.0.0.1:7405:7405", "127.0.0.1:7605:7605"]
    volumes: ["node6:/data"]

  sentinel1:
    <<: *sentinel
    hostname: sentinel1
    command: [redis-sentinel, --port, "26379"]
    ports: ["127.0.0.1:26379:26379", "127.0.0.1:9121:9121"]
    volumes: ["sentinel1:/data"]

  sentinel2:
    <<: *sentinel
    hostname: sentinel2
    command: [redis-sentinel, --port, "26380"]
    ports: ["127.0.0.1:26380:26380"]
    volumes: ["sentinel2:/data"]

  sentinel3:
    <<: *sentinel
    hostname: sentinel3
    command: [redis-sentinel, --port, "26381"]
    ports: ["127.0.0.1:26381:26381"]
    volumes: ["sentinel3:/data"]

  # Forms the cluster and exits. Idempotent.
  form:
    image: slotward
    build: *build
    restart: on-failure:2
    logging: *logging
    depends_on: [node1, node2, node3, node4, node5, node6]
    environment: *tool-login
    command:
      - slotward
      - cluster
      - form
      - --masters=3
      - --sentinels=sentinel1:26379,sentinel2:26380,sentinel3:26381
      - node1:7000
      - node2:7001
      - node3:7002
      - node4:7003
      - node5:7004
      - node6:7005
    healthcheck:
      disable: true

  # For `docker compose exec cli redis-cli …`. Its dependency makes `up` wait until the cluster is formed.
  cli:
    <<: *service
    depends_on:
      form: {condition: service_completed_successfully}
    command: [sh, -c, "trap 'exit 0' TERM; sleep infinity & wait"]
    healthcheck:
      disable: true

  redis-master:
    <<: *plain-node
    hostname: redis-master
    command: [redis-server, --port, "6379", --announce-ip, redis-master]
    ports: ["127.0.0.1:6379:6379", "127.0.0.1:6779:6779"]
    volumes: ["redis-master:/data"]

  redis-replica-1:
    <<: *plain-node
    hostname: redis-replica-1
    command: [redis-server, --port, "6380", --announce-ip, redis-replica-1, --replicaof, redis-master, "6379"]
    ports: ["127.0.0.1:6380:6380", "127.0.0.1:6780:6779"]
    volumes: ["redis-replica-1:/data"]

  redis-replica-2:
    <<: *plain-node
    hostname: redis-replica-2
    command: [redis-server, --port, "6381", --announce-ip, redis-replica-2, --replicaof, redis-master, "6379"]
    ports: ["127.0.0.1:6381:6381", "127.0.0.1:6781:6779"]
    volumes: ["redis-replica-2:/data"]

  # The sentinels share one configuration file. Nodes discover them when they connect.
  sentinel-1:
    <<: *plain-sentinel
    hostname: sentinel-1
    environment: {<<: *access, SLOTWARD_SENTINEL_ANNOUNCE_IP: sentinel-1}
    ports: ["127.0.0.1:26479:26379"]
    volumes: ["sentinel-1:/data", "./deploy/docker/sentinel.conf:/etc/slotward/sentinel.conf:ro"]

  sentinel-2:
    <<: *plain-sentinel
    hostname: sentinel-2
    environment: {<<: *access, SLOTWARD_SENTINEL_ANNOUNCE_IP: sentinel-2}
    ports: ["127.0.0.1:26480:26379"]
    volumes: ["sentinel-2:/data", "./deploy/docker/sentinel.conf:/etc/slotward/sentinel.conf:ro"]

  sentinel-3:
    <<: *plain-sentinel
    hostname: sentinel-3
    environment: {<<: *access, SLOTWARD_SENTINEL_ANNOUNCE_IP: sentinel-3}
    ports: ["127.0.0.1:26481:26379"]
    volumes: ["sentinel-3:/data", "./deploy/docker/sentinel.conf:/etc/slotward/sentinel.conf:ro"]

  east1:
    <<: *region-node
    hostname: east1
    command: [redis-server, --port, "7100", --announce-ip, east1, --region-name, east]
    ports: ["127.0.0.1:7100:7100"]
    volumes: ["east1:/data", "region-certificates:/certificates:ro"]

  east2:
    <<: *region-node
    hostname: east2
    command: [redis-server, --port, "7101", --announce-ip, east2, --region-name, east]
    ports: ["127.0.0.1:7101:7101"]
    volumes: ["east2:/data", "region-certificates:/certificates:ro"]

  west1:
    <<: *region-node
    hostname: west1
    command: [redis-server, --port, "7200", --announce-ip, west1, --region-name, west]
    ports: ["127.0.0.1:7200:7200"]
    volumes: ["west1:/data", "region-certificates:/certificates:ro"]

  west2:
    <<: *region-node
    hostname: west2
    command: [redis-server, --port, "7201", --announce-ip, west2, --region-name, west]
    ports: ["127.0.0.1:7201:7201"]
    volumes: ["west2:/data", "region-certificates:/certificates:ro"]

  region-certificates:
    <<: *service
    profiles: [regions, active]
    restart: "no"
    command: [sh, /create.sh]
    volumes: ["region-certificates:/certificates", "./deploy/docker/region-certificates.sh:/create.sh:ro"]
    healthcheck:
      disable: true

  # Forms both clusters, makes west follow east, and exits. Idempotent.
  regions:
    <<: *service
    profiles: [regions]
    restart: "no"
    depends_on: [east1, east2, west1, west2]
    environment: *tool-login
    command:
      - sh
      - -ec
      - |
        slotward cluster form --masters 2 east1:7100 east2:7101
        slotward cluster form --masters 1 west1:7200 west2:7201
        [ -z "$$SLOTWARD_CLI_PASS" ] || export REDISCLI_AUTH="$$SLOTWARD_CLI_PASS"
        if redis-cli -h west1 -p 7200 INFO regions | grep -q region_role:none; then
            slotward cluster follow --cluster west1:7200 --source east1:7443
        fi
    healthcheck:
      disable: true

  # Each active region has a network of its own, so that leaving `wan` cuts only the link between them.
  north1:
    <<: *region-node
    profiles: [active]
    hostname: north1
    command: [redis-server, --port, "7300", --announce-ip, north1-lan, --region-name, north, --region-announce, "north1:7443"]
    networks: {north: {aliases: [north1-lan]}, wan: {}}
    volumes: ["north1:/data", "region-certificates:/certificates:ro"]

  north2:
    <<: *region-node
    profiles: [active]
    hostname: north2
    command: [redis-server, --port, "7301", --announce-ip, north2-lan, --region-name, north, --region-announce, "north2:7443"]
    networks: {north: {aliases: [north2-lan]}, wan: {}}
    volumes: ["north2:/data", "region-certificates:/certificates:ro"]

  south1:
    <<: *region-node
    profiles: [active]
    hostname: south1
    command: [redis-server, --port, "7500", --announce-ip, south1-lan, --region-name, south, --region-announce, "south1:7443"]
    networks: {south: {aliases: [south1-lan]}, wan: {}}
    volumes: ["south1:/data", "region-certificates:/certificates:ro"]

  south2:
    <<: *region-node
    profiles: [active]
    hostname: south2
    command: [redis-server, --port, "7501", --announce-ip, south2-lan, --region-name, south, --region-announce, "south2:7443"]
    networks: {south: {aliases: [south2-lan]}, wan: {}}
    volumes: ["south2:/data", "region-certificates:/certificates:ro"]

  # Forms both clusters, joins south to north, and exits. Idempotent.
  active:
    <<: *service
    profiles: [active]
    restart: "no"
    depends_on: [north1, north2, south1, south2]
    networks: [north, south]
    environment: *tool-login
    command:
      - sh
      - -ec
      - |
        slotward cluster form --masters 2 north1-lan:7300 north2-lan:7301
        slotward cluster form --masters 1 south1-lan:7500 south2-lan:7501
        slotward cluster join --cluster south1-lan:7500 --peer north1:7443
    healthcheck:
      disable: true

  # Daily full backups plus continuous backup, for point-in-time recovery over the last week (docs/operate/backup.md).
  backup:
    image: slotward
    build: *build
    profiles: [backup]
    restart: unless-stopped
    logging: *logging
    depends_on:
      form: {condition: service_completed_successfully}
    environment: *tool-login
    # Exits once a day. The restart begins the next full backup.
    command: [timeout, 1d, slotward, backup, /backups, "--cluster=node1:7000,node2:7001,node3:7002", --follow, --keep=7d]
    volumes: ["backup:/backups"]
    healthcheck:
      disable: true

  prometheus:
    image: prom/prometheus:v3.5.0
    profiles: [monitoring]
    restart: unless-stopped
    logging: *logging
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - "./deploy/prometheus:/etc/prometheus:ro"
      - "prometheus:/prometheus"

  # Allows anonymous read access, so it is published only on the host's loopback interface.
  grafana:
    image: grafana/grafana:12.1.1
    profiles: [monitoring]
    restart: unless-stopped
    logging: *logging
    depends_on: [prometheus]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /var/lib/grafana/dashboards/cluster.json
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - "./deploy/grafana/provisioning:/etc/grafana/provisioning:ro"
      - "./deploy/grafana/dashboards:/var/lib/grafana/dashboards:ro"
      - "grafana:/var/lib/grafana"

networks:
  north:
  south:
  wan: {name: slotward-wan}

volumes:
  backup:
  prometheus:
  grafana:
  node1:
  node2:
  node3:
  node4:
  node5:
  node6:
  sentinel1:
  sentinel2:
  sentinel3:
  redis-master:
  redis-replica-1:
  redis-replica-2:
  sentinel-1:
  sentinel-2:
  sentinel-3:
  east1:
  east2:
  west1:
  west2:
  north1:
  north2:
  south1:
  south2:
  region-certificates:
