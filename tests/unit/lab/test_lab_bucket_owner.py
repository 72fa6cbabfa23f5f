"""A bucket that the tag `lab:owner` has given to another account."""

import json

import pytest
from botocore.exceptions import ClientError

from rabbitmq_ec2.lab.emulator.iam.callers import ACCOUNT
from tests.unit.lab.test_lab_emulator_authorization import error, role
from tests.unit.lab.test_lab_refusals import refused
from tests.unit.lab.vaults import STRANGER, take_name


def test_the_name_is_taken_and_the_expected_owner_is_checked(aws):
    take_name(aws, "artifacts")

    assert aws.s3.list_buckets()["Buckets"] == []
    with pytest.raises(ClientError, match="BucketAlreadyExists"):
        aws.s3.create_bucket(Bucket="artifacts", CreateBucketConfiguration={"LocationConstraint": "eu-west-1"})
    with refused("bucket-owner"):
        aws.s3.list_objects_v2(Bucket="artifacts", ExpectedBucketOwner=ACCOUNT)
    assert aws.s3.list_objects_v2(Bucket="artifacts", ExpectedBucketOwner=STRANGER)["KeyCount"] == 0


@pytest.mark.parametrize(
    ("statement", "code"),
    [
        ({}, "AccessDenied"),
        ({"Action": "s3:*", "Resource": "*"}, "NoSuchKey"),
        (
            {"Action": "s3:*", "Resource": "*", "Condition": {"StringEquals": {"s3:ResourceAccount": ACCOUNT}}},
            "AccessDenied",
        ),
    ],
    ids=["no permission", "any bucket", "own buckets"],
)
def test_the_callers_policy_must_allow_it_too(aws, statement, code):
    take_name(aws, "artifacts")
    assert error(aws, role(aws, **statement), "s3") == code


def test_an_administrator_needs_the_buckets_permission(aws):
    take_name(aws, "artifacts")
    aws.s3.put_bucket_policy(Bucket="artifacts", Policy=json.dumps({"Statement": []}))
    assert error(aws, ("emulated", "emulated", None), "s3") == "AccessDenied"
