# yaml-language-server: $schema=schema.json
#
# Production. Replace the placeholders (account, certificates, hosted zone, recipients, CIDRs), then run
# `rabbitmq-ec2 check production`.
# Editors with YAML support show each key's description from schema.json.
name: production                        # must match the file name, so a copy cannot deploy over its original
tier: production                        # requires TLS, backups, protection, alarms, non-burstable instances
cluster_name: rabbitmq-production       # permanent; nodes are named <cluster_name>-<zone>
account: "111122223333"                 # placeholder
region: eu-west-1
availability_zones: [eu-west-1a, eu-west-1b, eu-west-1c]   # one node each; any two are a majority

vpc:
  create:
    cidr: 10.20.0.0/20                  # must not overlap peered networks
    nat_gateways: 0                     # no internet access: artifacts and OS packages come from S3.
                                        # Saves about 105 USD a month and three Elastic IPs
  endpoints: true                       # VPC endpoints for AWS APIs; `rabbitmq-ec2 capacity` shows their cost
  # To use an existing VPC, replace `create` with:
  # import:
  #   id: vpc-0123456789abcdef0
  #   cidr: 10.20.0.0/16
  #   subnets:                          # private, one for each zone above
  #     eu-west-1a: subnet-0123456789abcdef0
  #     eu-west-1b: subnet-0123456789abcdef1
  #     eu-west-1c: subnet-0123456789abcdef2

instance:
  # 2 vCPU, 8 GiB, 0.8 Gbit/s sustained: storage saturates first. Graviton is cheaper, but upstream signs Erlang
  # packages only for x86_64. See docs/configuration.md#graviton.
  type: m7i.large
  root_volume_gib: 30
  ami: ami-087fc0fcee2c7570a            # Amazon Linux 2023, x86_64, eu-west-1. Pinned: a new one replaces every node.
  # `rabbitmq-ec2 image --env production --take` pins the latest

# Deployment mirrors these artifacts into the cluster's bucket, so replacing a node never depends on an upstream
# server. These pins age: `rabbitmq-ec2 versions --env production --take` pins the newest patches.
versions:
  rabbitmq:
    # `make qualify ENV=production` tests these files without AWS. A change of series, such as from 4.3 to 4.4, cannot
    # be undone. The procedure and support dates: docs/upgrades.md#rabbitmq
    version: 4.4.2
    source: https://github.com/rabbitmq/rabbitmq-server/releases/download/v{version}/rabbitmq-server-{version}-1.el8.noarch.rpm
    signing_key: rabbitmq
  erlang:
    # Vulnerabilities and other series: docs/upgrades.md#erlang
    # The el9 build needs OpenSSL 3.5, which Amazon Linux has from 2023.11.
    version: 27.3.4.21
    source: https://github.com/rabbitmq/erlang-rpm/releases/download/v{version}/erlang-{version}-1.el9.{arch}.rpm
    signing_key: rabbitmq
  consul:
    # The Business Source License (1.17+) permits internal use. The zip avoids the RPM's conflicting unit and sample
    # configuration. Each version and architecture has its own checksum. See docs/upgrades.md#consul.
    version: 2.1.0
    source: https://releases.hashicorp.com/consul/{version}/consul_{version}_linux_amd64.zip
    sha256: a9c9cdf1ed93bd29a9671b02e5433131f3f777bab16c076fcef712a2820bfe33
  signing_keys:
    rabbitmq:
      source: https://github.com/rabbitmq/signing-keys/releases/download/3.0/rabbitmq-release-signing-key.asc
      fingerprint: 0A9AF2115F4687BD29803A206B73A36E6026DFCA

efs:
  throughput_mode: provisioned          # with bursting, publishing stalls when credits run out
  # Batched publishing writes three to six times the payload, so 128 MiB/s carries 20 to 40 MiB/s of messages, for
  # about 845 USD a month. Measure your load and add 50% (docs/storage.md#size-the-cluster). Any change blocks decreases for 24 hours.
  provisioned_mibps: 128
  # throughput_guard: {ceiling_mibps: 384}   # optional: raises throughput near the limit and notifies
  backups: true

access:
  amqp:                                 # applications: amqps://...:5671
    plain: false
    tls: true
    certificate_arn: arn:aws:acm:eu-west-1:111122223333:certificate/11111111-2222-3333-4444-555555555555
    allowed_cidrs: [10.20.0.0/20, 10.30.0.0/16]   # this VPC, and the applications' networks
  management:                           # operators: https://...
    certificate_arn: arn:aws:acm:eu-west-1:111122223333:certificate/66666666-7777-8888-9999-000000000000
    allowed_cidrs: [10.20.0.0/20]       # private networks only, in every tier
  private_zone:                         # amqp.rabbitmq-production.internal.example.com, as in the certificates
    zone_name: internal.example.com
    # zone_id: Z0123456789ABCDEFGHIJ    # an existing hosted zone; omit to create one

queues:                                 # per-queue limits; a full queue rejects publishes
  max_length: 1000000
  max_length_bytes: 10737418240         # 10 GiB
  max_stream_bytes: 1GiB                # a stream deletes its oldest messages beyond this
  delivery_limit: 20

virtual_host_limits:                    # for each team in virtual_hosts, which can set its own: docs/teams.md
  max_queues: 200
  max_connections: 500
  max_channels: 4000                    # on each node; above it, the connection with the most is closed
  max_consumers: 2000                   # likewise
  max_bytes: 20GiB                      # in all of a team's queues; above it, its publishers are refused

alarms:
  recipients: [rabbitmq-on-call@example.com]    # each must confirm the SNS subscription

logs:                                   # RabbitMQ, Consul, boot and agent, in CloudWatch Logs: about 0.57 USD a GB
  retention_days: 365                   # includes logins: check your audit requirements

# messaging: {roles: []}                # outbox and inbox tables: messaging/README.md

tags:
  team: messaging
  environment: production
# launch_tags: {CostCenter: "4711"}     # for a policy that requires tags at launch; a change replaces the nodes

protection:
  termination: true                     # to delete a cluster, see docs/operations.md#deploy
  retain_data: true                     # file system, keys and tables outlive their stack
