# yaml-language-server: $schema=schema.json
#
# Development: the cheapest cluster on AWS. It is unsuitable for load tests, and its data is deleted
# with its stacks.
name: development
tier: development
cluster_name: rabbitmq-development
account: "777788889999"                 # placeholder
region: eu-west-1
availability_zones: [eu-west-1a, eu-west-1b, eu-west-1c]

vpc:
  # One NAT gateway (about 35 USD a month, one Elastic IP) is cheaper than VPC endpoints in three zones.
  # While its zone is down, no node can boot.
  create: {cidr: 10.22.0.0/20, nat_gateways: 1}
  endpoints: false

instance:
  type: t3.medium                       # 2 burstable vCPUs, 4 GiB
  root_volume_gib: 20
  ami: ami-087fc0fcee2c7570a            # Amazon Linux 2023, x86_64, eu-west-1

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
  throughput_mode: elastic              # billed by use
  backups: false

access:
  amqp:
    plain: false
    tls: true                           # no ACM certificate: nodes issue their own, and clients trust the CA
                                        # that `rabbitmq-ec2 authority --env development` prints
    allowed_cidrs: [10.22.0.0/20]
  management:
    allowed_cidrs: [10.22.0.0/20]

queues:
  max_length: 100000
  max_length_bytes: 1073741824          # 1 GiB
  delivery_limit: 20

# For each team in virtual_hosts.
virtual_host_limits: {max_queues: 200, max_connections: 500, max_channels: 4000, max_consumers: 2000, max_bytes: 5GiB}

tags:
  team: messaging
  environment: development

protection:
  termination: false
  retain_data: false
