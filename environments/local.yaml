# yaml-language-server: $schema=schema.json
# The lab: an emulated AWS on loopback and three isolated hosts.
name: local
tier: development
cluster_name: rabbitmq-local
account: "123456789012"                 # AWS's example account, reserved for the lab
region: eu-west-1
aws_endpoint: http://localhost:4566     # the emulated AWS; its port also selects the loopback addresses
availability_zones: [eu-west-1a, eu-west-1b, eu-west-1c]

vpc:
  create: {cidr: 10.77.0.0/16, nat_gateways: 0}
  endpoints: true

instance:
  type: m7i.large                       # x86_64, like the lab machine
  root_volume_gib: 30
  ami: ami-087fc0fcee2c7570a            # Amazon Linux 2023, x86_64, eu-west-1; the lab boots Debian instead

# `distribution` uses the host image's package; the RabbitMQ series selects the Debian release. For a migration
# source: rabbitmq 4.0.5, erlang 27.3.4.1, delayed_plugin: {version: 4.0.7, source: distribution, required: false}
versions:
  rabbitmq: {version: 4.3.6, source: distribution}
  erlang: {version: 29.1.1, source: distribution}
  consul: {version: 1.8.7, source: distribution}

efs:
  throughput_mode: provisioned
  provisioned_mibps: 64
  throughput_guard: {ceiling_mibps: 128, minutes: 1}   # reacts quickly, for drills
  backups: false

access:
  amqp:
    plain: true                         # lets local clients connect without a CA certificate
    tls: true                           # `rabbitmq-ec2 authority --env local` prints the CA certificate
    allowed_cidrs: [10.77.0.0/16]
  management:
    plain: true                         # HTTP, so that a browser on this machine needs no CA certificate
    allowed_cidrs: [10.77.0.0/16]

secrets: {rotation_days: 90}            # in the lab, trigger it with `aws secretsmanager rotate-secret`
queues: {max_length: 1000000, max_length_bytes: 1073741824, delivery_limit: 20}
virtual_host_limits: {max_queues: 200, max_connections: 500, max_channels: 4000, max_consumers: 2000}
virtual_hosts:
  shop: {owner: checkout}
users:
  orders: {virtual_host: shop}          # `make example` connects as this user
alarms: {recipients: []}
tags: {team: messaging}
protection: {termination: false, retain_data: false}   # `make destroy` leaves nothing behind
