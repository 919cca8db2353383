# Three voters and a follower on one host, with TLS and tokens. Build the image first, and then run:
#
#     docker compose up --detach
#     docker compose exec voter-1 ringrift-node status
name: ringrift

x-container: &container
  image: ringrift-cluster
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-root-credentials: &root-credentials
  RINGRIFT_TLS_CA: /etc/ringrift/ca.crt
  RINGRIFT_CLUSTER_AUTH_TOKEN_FILE: /etc/ringrift/root-token

x-voter-environment: &voter-environment
  <<: *root-credentials
  RINGRIFT_CLUSTER: voter-1=voter-1:8770,voter-2=voter-2:8770,voter-3=voter-3:8770
  RINGRIFT_BIND: 0.0.0.0
  RINGRIFT_TLS_CERT: /etc/ringrift/node.crt
  RINGRIFT_TLS_KEY: /etc/ringrift/node.key
  # Voters run no jobs, because a job could read the root token.
  RINGRIFT_CPU_SLOTS: "0"
  RINGRIFT_GPUS: none

x-voter: &voter
  <<: *container
  restart: unless-stopped
  stop_grace_period: 30s
  depends_on:
    credentials: {condition: service_completed_successfully}
  healthcheck:
    # This is a shell command, because the Docker API of podman 4 splits the arguments of CMD at spaces.
    test: >-
      SSL_CERT_FILE=/etc/ringrift/ca.crt no_proxy=127.0.0.1
      python3 -c "from urllib.request import urlopen; urlopen('https://127.0.0.1:8770/ready')"
    interval: 10s
    timeout: 10s
    start_period: 2m

services:
  # Creates the CA, the certificates and the root token if they are missing, and gives each voter its own files.
  credentials:
    <<: *container
    # New volumes belong to root.
    user: "0:0"
    cap_add: [CHOWN]
    network_mode: none
    entrypoint: [sh, -ec]
    command:
      - |
        umask 077
        cd /authority
        [ -f ca.crt ] || ringrift-node cluster certs init --dir /authority
        [ -s root-token ] || head -c 32 /dev/urandom | base64 > root-token
        for voter in voter-1 voter-2 voter-3; do
          [ -f $$voter.crt ] || ringrift-node cluster certs issue $$voter --voter --host $$voter --dir /authority
          install -m 600 $$voter.crt /$$voter/node.crt
          install -m 600 $$voter.key /$$voter/node.key
          install -m 600 ca.crt root-token /$$voter
          chown 10001:10001 /$$voter/*
        done
    volumes:
      - authority:/authority
      - voter-1-credentials:/voter-1
      - voter-2-credentials:/voter-2
      - voter-3-credentials:/voter-3

  voter-1:
    <<: *voter
    environment: {<<: *voter-environment, RINGRIFT_NODE_ID: voter-1}
    volumes: ["voter-1-data:/data", "voter-1-credentials:/etc/ringrift:ro"]
    ports: ["127.0.0.1:8770:8770"]

  voter-2:
    <<: *voter
    environment: {<<: *voter-environment, RINGRIFT_NODE_ID: voter-2}
    volumes: ["voter-2-data:/data", "voter-2-credentials:/etc/ringrift:ro"]

  voter-3:
    <<: *voter
    environment: {<<: *voter-environment, RINGRIFT_NODE_ID: voter-3}
    volumes: ["voter-3-data:/data", "voter-3-credentials:/etc/ringrift:ro"]

  # Creates the followers' join value if it is missing, so that followers never have the root token.
  join:
    <<: *container
    depends_on:
      voter-1: {condition: service_healthy}
    environment: {<<: *root-credentials, RINGRIFT_API: "voter-1:8770"}
    entrypoint: [sh, -ec]
    command:
      - |
        umask 077
        [ -s /data/value ] || ringrift-node nodes join-command --env --expires 365d > /data/value
    volumes: ["join:/data", "voter-1-credentials:/etc/ringrift:ro"]

  follower:
    <<: *container
    restart: unless-stopped
    depends_on:
      join: {condition: service_completed_successfully}
      # Compose stops services in reverse order, and the follower needs a quorum to hand over its work.
      voter-1: {condition: service_started}
      voter-2: {condition: service_started}
      voter-3: {condition: service_started}
    environment:
      RINGRIFT_JOIN_FILE: /etc/ringrift/value
      # The handover must end before stop_grace_period does.
      RINGRIFT_HANDOVER_S: "110"
    stop_grace_period: 2m
    # The data loaders of torch use shared memory.
    shm_size: 2gb
    volumes: ["join:/etc/ringrift:ro"]
    # To use the host's GPUs, install the NVIDIA Container Toolkit and uncomment the next line.
    # deploy: {resources: {reservations: {devices: [{driver: nvidia, count: all, capabilities: [gpu]}]}}}

volumes:
  authority:
  join:
  voter-1-credentials:
  voter-2-credentials:
  voter-3-credentials:
  voter-1-data:
  voter-2-data:
  voter-3-data:
