"""Certificate Manager in the lab."""

import trustme

from tests.unit.lab.test_lab_refusals import refused


def test_a_certificate_cannot_be_deleted_while_a_listener_uses_it(cluster):
    issued = trustme.CA().issue_cert("management.example.com")
    pems = {"Certificate": issued.cert_chain_pems[0].bytes(), "PrivateKey": issued.private_key_pem.bytes()}
    arn = cluster.acm.import_certificate(**pems)["CertificateArn"]
    [balancer] = cluster.elbv2.describe_load_balancers()["LoadBalancers"]
    [group] = cluster.elbv2.describe_target_groups()["TargetGroups"]
    [listener] = cluster.elbv2.create_listener(
        LoadBalancerArn=balancer["LoadBalancerArn"],
        Port=5671,
        Protocol="TLS",
        Certificates=[{"CertificateArn": arn}],
        DefaultActions=[{"Type": "forward", "TargetGroupArn": group["TargetGroupArn"]}],
    )["Listeners"]

    with refused("certificate-in-use", arn=arn, account="123456789012"):
        cluster.acm.delete_certificate(CertificateArn=arn)

    cluster.elbv2.delete_listener(ListenerArn=listener["ListenerArn"])
    cluster.acm.delete_certificate(CertificateArn=arn)
    assert cluster.acm.list_certificates()["CertificateSummaryList"] == []
