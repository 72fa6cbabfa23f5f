"""The versions of RabbitMQ, Erlang and Consul that the construct installs. environments/production.yaml says why."""

from typing import Any

_GITHUB = "https://github.com/rabbitmq"
_CONSUL = "https://releases.hashicorp.com/consul"

CHECKSUMS = {
    f"{_CONSUL}/{version}/consul_{version}_linux_{architecture}.zip": sha256
    for version, architecture, sha256 in (
        ("2.1.0", "amd64", "a9c9cdf1ed93bd29a9671b02e5433131f3f777bab16c076fcef712a2820bfe33"),
        ("2.1.0", "arm64", "eb34b81592e25eadb3fbc553afb2036004dcd316d99a1a8e40a177fde4e0e537"),
        ("1.22.7", "amd64", "fe25cecd8dd3552a8e5b0941cde1d79bb6004eac384aa45679dd1398f947201d"),
        ("1.22.7", "arm64", "db54c5fb7c5ceaef97a38ca45dcc0f649ff592a48c73ab320e2d535c78e136cc"),
    )
}
"""SHA-256 by URL: a checksum belongs to one file, so it is never the default of another version or architecture."""

CONSUL_PREDECESSORS = ((1, 22), (2, 0))
"""The series that upgrade straight to the default's, because HashiCorp allows a jump of two:
https://developer.hashicorp.com/consul/docs/upgrade/instructions"""

HASHICORP_KEY = {
    "source": "https://www.hashicorp.com/.well-known/pgp-key.txt",
    "fingerprint": "C874011F0AB405110D02105534365D9472D7468F",
}
"""Signs the lists of Consul's checksums. `versions.signing_keys.hashicorp` replaces it."""

AWS_VERSIONS: dict[str, Any] = {
    "rabbitmq": {
        "version": "4.4.2",
        "source": _GITHUB + "/rabbitmq-server/releases/download/v{version}/rabbitmq-server-{version}-1.el8.noarch.rpm",
        "signing_key": "rabbitmq",
    },
    "erlang": {
        "version": "27.3.4.21",
        "source": _GITHUB + "/erlang-rpm/releases/download/v{version}/erlang-{version}-1.el9.{arch}.rpm",
        "signing_key": "rabbitmq",
    },
    "consul": {
        "version": "2.1.0",
        "source": _CONSUL + "/{version}/consul_{version}_linux_amd64.zip",
        "sha256": CHECKSUMS[f"{_CONSUL}/2.1.0/consul_2.1.0_linux_amd64.zip"],
    },
    "signing_keys": {
        "rabbitmq": {
            "source": _GITHUB + "/signing-keys/releases/download/3.0/rabbitmq-release-signing-key.asc",
            "fingerprint": "0A9AF2115F4687BD29803A206B73A36E6026DFCA",
        }
    },
}

LAB_VERSIONS: dict[str, Any] = {
    "rabbitmq": {"version": "4.3.6", "source": "distribution"},
    "erlang": {"version": "29.1.1", "source": "distribution"},
    "consul": {"version": "1.8.7", "source": "distribution"},
}
