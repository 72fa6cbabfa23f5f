# yaml-language-server: $schema=schema.json
# A test fixture. To deploy, edit environments/production.yaml in the project's root.
name: production
tier: production
cluster_name: rabbitmq-production
account: "111122223333"
region: eu-west-1
availability_zones: [eu-west-1a, eu-west-1b, eu-west-1c]

vpc:
  create:
    cidr: 10.20.0.0/20
    nat_gateways: 0
  endpoints: true

instance:
  type: m7i.large
  root_volume_gib: 30
  ami: ami-087fc0fcee2c7570a            # Amazon Linux 2023, x86_64, eu-west-1. Pinned: a new one replaces every node.

versions:
  rabbitmq:
    version: 4.4.2
    source: https://github.com/rabbitmq/rabbitmq-server/releases/download/v{version}/rabbitmq-server-{version}-1.el8.noarch.rpm
    signing_key: rabbitmq
  erlang:
    version: 27.3.4.21
    source: https://github.com/rabbitmq/erlang-rpm/releases/download/v{version}/erlang-{version}-1.el9.{arch}.rpm
    signing_key: rabbitmq
  consul:
    version: 2.1.0
    source: https://releases.hashicorp.com/consul/{version}/consul_{version}_linux_amd64.zip
    sha256: a9c9cdf1ed93bd29a9671b02e5433131f3f777bab16c076fcef712a2820bfe33
  signing_keys:
    rabbitmq:
      source: https://github.com/rabbitmq/signing-keys/releases/download/3.0/rabbitmq-release-signing-key.asc
      fingerprint: 0A9AF2115F4687BD29803A206B73A36E6026DFCA

efs:
  throughput_mode: provisioned
  provisioned_mibps: 128
  backups: true

access:
  amqp:
    plain: false
    tls: true
    certificate_arn: arn:aws:acm:eu-west-1:111122223333:certificate/11111111-2222-3333-4444-555555555555
    allowed_cidrs: [10.20.0.0/20, 10.30.0.0/16]
  management:
    certificate_arn: arn:aws:acm:eu-west-1:111122223333:certificate/66666666-7777-8888-9999-000000000000
    allowed_cidrs: [10.20.0.0/20]
  private_zone:
    zone_name: internal.example.com

queues:
  max_length: 1000000
  max_length_bytes: 10737418240
  max_stream_bytes: 1GiB
  delivery_limit: 20

virtual_host_limits:
  max_queues: 200
  max_connections: 500
  max_channels: 4000
  max_consumers: 2000
  max_bytes: 20GiB

alarms:
  recipients: [rabbitmq-on-call@example.com]

logs:
  retention_days: 365


tags:
  team: messaging
  environment: production

protection:
  termination: true
  retain_data: true
