# Three nodes on one machine, with TLS and keys. They survive the loss of a container, not of the machine.
#
#   docker compose up --wait
#   docker compose run --rm admin tercet queue create orders
#   docker compose run --rm -T admin tercet key create --grant 'orders=send,receive' > shop.key
#   docker compose run --rm -T admin cat /admin/compose/ca.crt > ca.crt
#
# Each of https://localhost:7201, 7202 and 7203 serves all queues to SQS, and each of localhost:7001, 7002 and 7003
# to gRPC. Clients need ca.crt and shop.key.
name: tercet

x-container: &container
  image: ${TERCET_IMAGE:-localhost/tercet:0.1.0}
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  restart: unless-stopped
  stop_grace_period: 1m
  ulimits: {nofile: 65536}
  depends_on: {setup: {condition: service_completed_successfully}}
  # The image's own check cannot use TLS. This one passes while the node answers, and knows a leader of a shard of queues.
  healthcheck:
    test: [CMD-SHELL, "tercet shard list --server localhost:710$$NODE --certs /etc/tercet/queue | grep -E ' queue +queue[0-9]'"]
    interval: 5s
    timeout: 20s
    start_period: 1m
  # Each node has ports of its own, so that they are the same inside and outside.
  command:
    - sh
    - -c
    - >-
      exec tercet server --node $$NODE --data data --shards 2 --cluster-name compose
      --member 1=queue1:7101 --member 2=queue2:7102 --member 3=queue3:7103
      --grpc 0.0.0.0:710$$NODE --http 0.0.0.0:720$$NODE --public-grpc 0.0.0.0:700$$NODE
      --tls /etc/tercet/queue --tls-open http --tls-open grpc
      --operator-key /etc/tercet/queue/operator.key --cluster-key /etc/tercet/queue/cluster.key

services:
  # Creates the keys once, and renews the certificates at each start. A node gets its bundle on a volume apart
  # from its data.
  setup:
    <<: *container
    user: "0:0"
    cap_add: [CHOWN, DAC_OVERRIDE, FOWNER]
    network_mode: none
    healthcheck: {disable: true}
    working_dir: /admin
    environment: {HOME: /admin}
    volumes: ["admin:/admin", "keys1:/keys1", "keys2:/keys2", "keys3:/keys3", "queue1:/queue1", "queue2:/queue2", "queue3:/queue3"]
    command:
      - sh
      - -ec
      - |
        [ -e compose ] || tercet cluster init --hosts queue1,queue2,queue3 --no-load-balancer --endpoint localhost --out compose > /dev/null
        tercet cluster bundle compose > /dev/null
        for node in 1 2 3; do
          tercet install compose/bundles/queue$$node.bundle --unpack /keys$$node
          chown -R 10001:10001 /keys$$node
          chown 10001:10001 /queue$$node
        done
        tercet context set compose --server queue1:7101 --server queue2:7102 --server queue3:7103 \
          --certs compose/operator --key compose/secrets/operator.key
        tercet context use compose
        chown -R 10001:10001 /admin

  queue1:
    <<: *node
    environment: {NODE: "1"}
    ports: ["127.0.0.1:7201:7201", "127.0.0.1:7001:7001"]
    volumes: ["queue1:/var/lib/tercet", "keys1:/etc/tercet:ro"]
  queue2:
    <<: *node
    environment: {NODE: "2"}
    ports: ["127.0.0.1:7202:7202", "127.0.0.1:7002:7002"]
    volumes: ["queue2:/var/lib/tercet", "keys2:/etc/tercet:ro"]
  queue3:
    <<: *node
    environment: {NODE: "3"}
    ports: ["127.0.0.1:7203:7203", "127.0.0.1:7003:7003"]
    volumes: ["queue3:/var/lib/tercet", "keys3:/etc/tercet:ro"]

  # The operator's command, with the operator's key pair.
  admin:
    <<: *container
    profiles: [admin]
    healthcheck: {disable: true}
    working_dir: /admin
    volumes: ["admin:/admin"]
    environment: {HOME: /admin}
    command: [tercet, cluster, status]

volumes:
  admin:
  keys1:
  keys2:
  keys3:
  queue1:
  queue2:
  queue3:
