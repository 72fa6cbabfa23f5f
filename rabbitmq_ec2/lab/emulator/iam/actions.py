"""Which actions a request needs, in IAM's words, and on which resources.

https://docs.aws.amazon.com/service-authorization/latest/reference/ lists them, and a test compares this table with it.
Only calls that a role in this project makes are here. Any other call of a role is an error.
"""

import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from urllib.parse import unquote

from moto.autoscaling.models import autoscaling_backends
from moto.dynamodb.models import dynamodb_backends
from moto.ec2.models import ec2_backends
from moto.iam.models import iam_backends
from moto.kms.models import kms_backends
from moto.s3.models import FakeBucket, s3_backends
from moto.secretsmanager.models import secretsmanager_backends
from moto.sns.models import sns_backends

from rabbitmq_ec2.lab.emulator.iam import role_chaining
from rabbitmq_ec2.lab.emulator.iam.api_request import Request
from rabbitmq_ec2.lab.emulator.iam.callers import ACCOUNT


class UnknownCallError(Exception):
    """A role makes a call whose resource this table does not know."""


@dataclass(frozen=True)
class Resource:
    """What an action is judged on."""

    arn: str = "*"
    """`*`: the action knows no resources."""
    policy: str | None = None
    """Its own policy, if it has one."""
    decides: bool = False
    """Identity policies count only if this policy lets the account decide."""
    context: Mapping[str, str] = field(default_factory=dict)
    """Condition keys that only this request brings along, in lower case."""
    owner: str = ACCOUNT
    """The account that it belongs to."""


def wanted(request: Request, inherited: frozenset[str] = frozenset()) -> Iterable[tuple[str, Resource]]:
    """The actions that this request needs, each with its resource; all of them must be allowed.

    `inherited`: those that the caller's session needs on any role that it assumes.
    """
    action = f"{request.service}:{request.operation}"
    if request.service == "s3":
        return _s3_wanted(request)
    if action in ("dynamodb:TransactGetItems", "dynamodb:TransactWriteItems"):
        return _transaction_wanted(request)
    if (find := _RESOURCES.get(action)) is None:
        raise UnknownCallError(f"which resource is {action} judged on? Add it to lab/emulator/iam/actions.py")
    needed = [(action, resource) for resource in find(request)]
    if action == "sns:Publish" and (key := topic_key(request.parameters["TopicArn"], request.region)):
        needed += [(action, key) for action in TOPIC_KEY_ACTIONS]
    if action in _SECRET_KEY_ACTIONS:
        secret = secretsmanager_backends[ACCOUNT][request.region].secrets.get(request.parameters["SecretId"])
        if key_id := getattr(secret, "kms_key_id", None):
            needed.append((_SECRET_KEY_ACTIONS[action], key_through(key_id, request.region, "secretsmanager")))
    if action == "secretsmanager:CreateSecret":
        if request.parameters.get("Tags"):
            needed.append(("secretsmanager:TagResource", needed[0][1]))
        if key_id := request.parameters.get("KmsKeyId"):
            needed += [
                (use, key_through(key_id, request.region, "secretsmanager")) for use in _SECRET_KEY_ACTIONS.values()
            ]
    if action == "acm:ImportCertificate" and request.parameters.get("Tags"):
        needed.append(("acm:AddTagsToCertificate", needed[0][1]))
    if request.service == "dynamodb" and request.operation not in ("DescribeTable", "GetShardIterator"):
        needed += [("kms:Decrypt", key) for _, table in needed if (key := _table_key(table.arn, request.region))]
    if action == "sts:AssumeRole":
        needed += [(more, needed[0][1]) for more in sorted(inherited | role_chaining.requested(request.parameters))]
    if action == "ec2:AttachVolume":
        needed += _volume_key(request)
    if action == "cloudformation:DescribeStacks" and "StackName" not in request.parameters:
        # https://docs.aws.amazon.com/AWSCloudFormation/latest/APIReference/API_DescribeStacks.html
        needed.append(("cloudformation:ListStacks", Resource()))
    if action == "backup:StartRestoreJob":
        needed.append(("iam:PassRole", Resource(request.parameters["IamRoleArn"])))
    if function := request.parameters.get("RotationLambdaARN"):
        needed.append(("lambda:InvokeFunction", Resource(function)))
    if action == "autoscaling:UpdateAutoScalingGroup" and "LaunchTemplate.LaunchTemplateId" in request.parameters:
        needed += _launch_from_template(request)
    return needed


def _transaction_wanted(request: Request) -> Iterator[tuple[str, Resource]]:
    """https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/transaction-apis-iam.html"""
    for item in request.parameters["TransactItems"]:
        for kind, parameters in item.items():
            yield from wanted(replace(request, operation=f"{kind}Item", parameters=parameters))


def _launch_from_template(request: Request) -> Iterator[tuple[str, Resource]]:
    """Auto Scaling checks that whoever assigns a launch template could launch from it.

    https://docs.aws.amazon.com/autoscaling/ec2/userguide/ec2-auto-scaling-launch-template-permissions.html
    """
    template_id, version = (request.parameters[f"LaunchTemplate.{key}"] for key in ("LaunchTemplateId", "Version"))
    data = ec2_backends[ACCOUNT][request.region].get_launch_template(template_id).get_version(version).data
    yield "ec2:RunInstances", Resource()
    if data.get("TagSpecifications"):
        yield "ec2:CreateTags", Resource(context={"ec2:createaction": "RunInstances"})
    if (image := data.get("ImageId", "")).startswith("resolve:ssm:/aws/"):
        yield "ssm:GetParameters", Resource(f"arn:aws:ssm:{request.region}::parameter{image.rpartition(':')[2]}")
    for profile in iam_backends[ACCOUNT]["aws"].instance_profiles.values():
        if profile.arn == data.get("IamInstanceProfile", {}).get("Arn"):
            yield from (("iam:PassRole", Resource(role.arn)) for role in profile.roles)


def has_policies(service: str) -> bool:
    """Whether resources of this service can refuse even an administrator."""
    return service in ("s3", "sns", "kms", "secretsmanager", "sts")


_S3_ACTIONS = {
    "GET bucket": "ListBucket",
    "HEAD bucket": "ListBucket",
    "GET bucket?encryption": "GetEncryptionConfiguration",
    "GET bucket?location": "GetBucketLocation",
    "GET bucket?policy": "GetBucketPolicy",
    "GET bucket?tagging": "GetBucketTagging",
    "GET bucket?versions": "ListBucketVersions",
    "DELETE object": "DeleteObject",
    "DELETE uploadId": "AbortMultipartUpload",
    "DELETE versionId": "DeleteObjectVersion",
    "GET versionId": "GetObjectVersion",
    "HEAD versionId": "GetObjectVersion",
    "GET object": "GetObject",
    "HEAD object": "GetObject",
    "PUT object": "PutObject",
    "POST object": "PutObject",  # in parts
}


def _s3_wanted(request: Request) -> Iterator[tuple[str, Resource]]:
    if request.operation == "GET bucket" and not request.parameters["Bucket"]:
        yield "s3:ListAllMyBuckets", Resource()
        return
    if request.operation == "POST bucket?delete":
        for key, has_version in request.parameters["Objects"]:
            one = {"Bucket": request.parameters["Bucket"], "Key": key}
            operation = "DELETE versionId" if has_version else "DELETE object"
            yield from _s3_wanted(Request(request.region, "s3", operation, one))
        return
    if (action := _S3_ACTIONS.get(request.operation)) is None:
        raise UnknownCallError(f"which action is S3's {request.operation}? Add it to lab/emulator/iam/actions.py")
    name, key = request.parameters["Bucket"], request.parameters["Key"]
    bucket = find_bucket(name)
    yield f"s3:{action}", s3_resource(name, key)
    if source := request.parameters.get("CopySource"):
        path, _, version = source.lstrip("/").partition("?")
        read = dict(zip(("Bucket", "Key"), unquote(path).split("/", 1), strict=True))
        yield from _s3_wanted(Request(request.region, "s3", "GET versionId" if version else "GET object", read))
    if action == "GetObject" and bucket and key not in bucket.keys:
        # Who may not list a bucket is not told that an object is missing either: 403, not 404.
        # https://docs.aws.amazon.com/AmazonS3/latest/API/API_GetObject.html
        yield "s3:ListBucket", s3_resource(name)


def find_bucket(name: str) -> FakeBucket | None:
    """The bucket of this name, in whichever account."""
    partition, owner = s3_backends.bucket_accounts.get(name, ("aws", ACCOUNT))
    return s3_backends[owner][partition].buckets.get(name)


def s3_resource(name: str, key: str = "") -> Resource:
    """A bucket, or one of its objects."""
    arn = f"arn:aws:s3:::{name}/{key}" if key else f"arn:aws:s3:::{name}"
    if not (bucket := find_bucket(name)):
        return Resource(arn)
    return Resource(arn, bucket.policy.decode() if bucket.policy else None, owner=bucket.account_id)


# -- resources, service by service -------------------------------------------------------------------------------------


def _none(_: Request) -> Iterable[Resource]:
    """Knows no resources."""
    return [Resource()]


def _free(_: Request) -> Iterable[Resource]:
    """Needs no permission."""
    return []


def _table(request: Request) -> Iterable[Resource]:
    names = request.parameters.get("RequestItems") or [request.parameters["TableName"]]
    return [Resource(name if name.startswith("arn:") else request.arn(f"table/{name}")) for name in names]


def _stream(request: Request) -> Iterable[Resource]:
    """In moto, an iterator begins with its stream's ARN."""
    return [Resource(request.parameters.get("StreamArn") or request.parameters["ShardIterator"].partition("|")[0])]


def _table_key(arn: str, region: str) -> Resource | None:
    """The customer managed key of a table or its stream. DynamoDB decrypts with it in the name of each caller.

    AWS remembers the answer for five minutes, and this does not. The key that AWS manages admits the whole account.
    https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/encryption.usagenotes.html
    https://github.com/aws/aws-cdk/issues/10010, https://github.com/aws/aws-cdk/issues/22796
    """
    table = dynamodb_backends[ACCOUNT][region].tables.get(arn.split("/")[1])
    key_id = (getattr(table, "sse_specification", None) or {}).get("KMSMasterKeyId")
    keys = kms_backends[ACCOUNT][region]
    if not key_id or "alias/aws/dynamodb" in keys.keys[keys.get_key_id(key_id)].aliases:
        return None

    key = key_through(key_id, region, "dynamodb")
    return replace(key, context={**key.context, "kms:calleraccount": ACCOUNT})


def _file_system(request: Request) -> Iterable[Resource]:
    return [Resource(request.arn(f"file-system/{request.parameters['FileSystemId']}"))]


def _group(request: Request) -> Iterable[Resource]:
    """An Auto Scaling group, by its name or by an instance in it."""
    groups = autoscaling_backends[ACCOUNT][request.region].autoscaling_groups.values()
    if name := request.parameters.get("AutoScalingGroupName"):
        found = [group.arn for group in groups if group.name == name]
    else:
        instance = request.parameters["InstanceId"]
        found = [group.arn for group in groups if instance in [state.instance.id for state in group.instance_states]]
    return [Resource(arn) for arn in found or [request.arn("autoScalingGroup:*")]]


def _function(request: Request) -> Iterable[Resource]:
    name = request.parameters["function"]
    return [Resource(name if name.startswith("arn:") else request.arn(f"function:{name}"))]


def _tagged(request: Request) -> Iterable[Resource]:
    """Every volume and instance that the request names, each with its own tags."""
    backend = ec2_backends[ACCOUNT][request.region]
    named = [name for key, name in request.parameters.items() if re.fullmatch(r"(Resource|Volume|Instance)Id.*", key)]
    if request.operation == "DetachVolume" and (volume := backend.volumes.get(request.parameters["VolumeId"])):
        named += [attachment.instance.id for attachment in volume.attachments]
    for name in named:
        tags = backend.tags.get(name, {}).items()
        context = {f"{prefix}:resourcetag/{key.lower()}": value for key, value in tags for prefix in ("aws", "ec2")}
        kind = {"vol": "volume", "i": "instance"}.get(name.partition("-")[0], "?")
        yield Resource(request.arn(f"{kind}/{name}"), context=context)


def _volume_key(request: Request) -> Iterator[tuple[str, Resource]]:
    """EC2 creates a grant on a volume's customer managed key in the name of whoever attaches the volume.

    https://docs.aws.amazon.com/ebs/latest/userguide/how-ebs-encryption-works.html
    """
    backend = ec2_backends[ACCOUNT][request.region]
    key_id = getattr(backend.volumes.get(request.parameters["VolumeId"]), "kms_key_id", None)
    if key_id and key_id != backend.default_kms_key_id:
        key = key_through(key_id, request.region, "ec2")
        yield "kms:CreateGrant", replace(key, context={**key.context, "kms:grantisforawsresource": "true"})


def _vault(request: Request) -> Iterable[Resource]:
    return [Resource(request.arn(f"backup-vault:{request.parameters['vault']}"))]


def _recovery_point(request: Request) -> Iterable[Resource]:
    return [Resource(request.parameters["RecoveryPointArn"])]


def _target_group(request: Request) -> Iterable[Resource]:
    return [Resource(request.parameters["TargetGroupArn"])]


def _stack(request: Request) -> Iterable[Resource]:
    """A stack that is called by its name is `stack/NAME/*` for IAM: a policy that names its id does not cover it.

    https://github.com/awslabs/ecs-refarch-continuous-deployment/issues/21, https://github.com/aws/aws-parallelcluster/pull/754
    """
    name = request.parameters.get("StackName", "*")
    return [Resource(name if name.startswith("arn:") else request.arn(f"stack/{name}/*"))]


def _parameter(request: Request) -> Iterable[Resource]:
    name = request.parameters.get("Path") or request.parameters["Name"]
    if name.startswith("/aws/service/"):  # public, and of no account
        return [Resource(f"arn:aws:ssm:{request.region}::parameter{name}")]
    return [Resource(request.arn(f"parameter/{name.lstrip('/')}"))]


def _quota(request: Request) -> Iterable[Resource]:
    return [Resource(request.arn(f"{request.parameters['ServiceCode']}/{request.parameters['QuotaCode']}"))]


def _secret(request: Request) -> Iterable[Resource]:
    """The stored ARN, with its six random characters."""
    name = request.parameters.get("SecretId") or request.parameters["Name"]
    secret = secretsmanager_backends[ACCOUNT][request.region].secrets.get(name)
    if secret is None:
        return [Resource(request.arn(f"secret:{name}"))]
    return [Resource(secret.arn, getattr(secret, "policy", None))]


def _certificate(request: Request) -> Iterable[Resource]:
    """A first import has no ID yet."""
    return [Resource(request.parameters.get("CertificateArn", f"arn:aws:acm:{request.region}:{ACCOUNT}:certificate/*"))]


def _topic(request: Request) -> Iterable[Resource]:
    arn = request.parameters["TopicArn"]
    topic = sns_backends[ACCOUNT][request.region].topics.get(arn)
    return [Resource(arn, topic.policy if topic else None)]


_SECRET_KEY_ACTIONS = {
    "secretsmanager:GetSecretValue": "kms:Decrypt",
    "secretsmanager:PutSecretValue": "kms:GenerateDataKey",
}
"""What a call needs on a secret's customer managed key."""

TOPIC_KEY_ACTIONS = ("kms:Decrypt", "kms:GenerateDataKey")
"""What somebody needs on the key of an encrypted topic to publish to it.

https://docs.aws.amazon.com/sns/latest/dg/sns-key-management.html
"""


def topic_key(arn: str, region: str) -> Resource | None:
    """The key that encrypts a topic, if there is one."""
    topic = sns_backends[ACCOUNT][region].topics.get(arn)
    if topic is None or not topic.kms_master_key_id:
        return None
    return key_through(topic.kms_master_key_id, region, "sns")


def key_through(key_id: str, region: str, through: str) -> Resource:
    """A KMS key that a service uses for its caller."""
    keys = kms_backends[ACCOUNT][region]
    key = keys.keys[keys.get_key_id(key_id)]
    policy = key.policy if isinstance(key.policy, str) else json.dumps(key.policy)
    return Resource(key.arn, policy, decides=True, context={"kms:viaservice": f"{through}.{region}.amazonaws.com"})


def _log_stream(request: Request) -> Iterable[Resource]:
    """Also where the request is about the whole group: the name of the stream is empty then.

    https://github.com/aws-solutions/aws-crr-monitor/issues/8, https://github.com/prowler-cloud/prowler/pull/37
    """
    group, stream = request.parameters["logGroupName"], request.parameters.get("logStreamName", "")
    return [Resource(request.arn(f"log-group:{group}:log-stream:{stream}"))]


def _role(request: Request) -> Iterable[Resource]:
    arn = request.parameters["RoleArn"]
    roles = iam_backends[ACCOUNT]["aws"].roles.values()
    trust = next((role.assume_role_policy_document for role in roles if role.arn == arn), None)
    return [Resource(arn, trust, decides=True)]


def _alarms(request: Request) -> Iterable[Resource]:
    return [Resource(request.arn("alarm:*"))]


def _dataset(_: Request) -> Iterable[Resource]:
    """Policies here name none."""
    return [Resource()]


def _namespace(request: Request) -> Iterable[Resource]:
    """Policies here name no dataset, but the namespace."""
    return [Resource(context={"cloudwatch:namespace": request.parameters["Namespace"]})]


_Find = Callable[[Request], Iterable[Resource]]

_RESOURCES: Mapping[str, _Find] = {
    f"{service}:{operation}": find
    for service, find, operations in (
        ("acm", _certificate, "DeleteCertificate GetCertificate ImportCertificate"),
        ("autoscaling", _none, "DescribeAutoScalingGroups DescribeInstanceRefreshes DescribeScalingActivities"),
        ("autoscaling", _group, "CompleteLifecycleAction RecordLifecycleActionHeartbeat SetInstanceHealth"),
        ("autoscaling", _group, "TerminateInstanceInAutoScalingGroup UpdateAutoScalingGroup"),
        ("backup", _none, "DescribeRestoreJob ListBackupJobs ListBackupVaults ListCopyJobs"),
        ("backup", _recovery_point, "DeleteRecoveryPoint StartRestoreJob"),
        ("backup", _vault, "ListRecoveryPointsByBackupVault"),
        ("cloudformation", _none, "ListExports ListStacks"),
        ("cloudformation", _stack, "CreateChangeSet CreateStack DeleteChangeSet DeleteStack DescribeChangeSet"),
        ("cloudformation", _stack, "DescribeStackEvents DescribeStackResource DescribeStackResources DescribeStacks"),
        ("cloudformation", _stack, "DetectStackDrift ExecuteChangeSet GetTemplate GetTemplateSummary ListChangeSets"),
        ("cloudformation", _stack, "DescribeEvents ListStackResources RollbackStack SignalResource UpdateStack"),
        ("cloudformation", _stack, "UpdateTerminationProtection"),
        ("cloudtrail", _none, "LookupEvents"),  # the CDK's command line looks there for the cause of a failure
        ("cloudwatch", _alarms, "DescribeAlarms"),
        ("cloudwatch", _none, "ListDashboards"),
        ("cloudwatch", _namespace, "PutMetricData"),
        ("cloudwatch", _dataset, "GetMetricData"),
        ("dynamodb", _table, "BatchGetItem DeleteItem GetItem PutItem UpdateItem"),
        ("dynamodb", _table, "BatchWriteItem ConditionCheckItem DescribeTable Query Scan"),
        ("dynamodb", _stream, "GetRecords GetShardIterator"),
        (
            "ec2",
            _none,
            "DescribeInstances DescribeInstanceTypes DescribeLaunchTemplateVersions DescribeSubnets DescribeVpcs",
        ),
        ("ec2", _none, "DescribeAvailabilityZones DescribeRouteTables DescribeVpnGateways"),  # the CDK's lookups
        ("ec2", _none, "DescribeVolumes DescribeVolumesModifications"),
        ("ec2", _none, "DescribeAddresses DescribeImages DescribeInstanceTypeOfferings GetEbsDefaultKmsKeyId"),
        ("ec2", _tagged, "AttachVolume CreateTags DeleteTags DetachVolume ModifyVolume"),
        ("elasticfilesystem", _file_system, "DescribeBackupPolicy DescribeFileSystemPolicy DescribeFileSystems"),
        ("elasticfilesystem", _file_system, "DescribeAccessPoints DescribeMountTargets UpdateFileSystem"),
        ("elasticloadbalancing", _none, "DescribeLoadBalancers DescribeTargetGroups DescribeTargetHealth"),
        ("elasticloadbalancing", _target_group, "DeregisterTargets RegisterTargets"),
        ("freetier", _none, "GetAccountPlanState"),
        ("kms", _none, "ListAliases"),
        ("lambda", _function, "GetFunction InvokeFunction"),
        ("logs", _log_stream, "CreateLogStream FilterLogEvents PutLogEvents"),
        ("secretsmanager", _secret, "GetSecretValue PutSecretValue UpdateSecretVersionStage"),
        ("secretsmanager", _secret, "CancelRotateSecret CreateSecret DeleteSecret DescribeSecret RestoreSecret"),
        ("secretsmanager", _secret, "RotateSecret TagResource UntagResource UpdateSecret"),
        ("secretsmanager", _none, "ListSecrets"),
        ("servicequotas", _none, "GetAWSDefaultServiceQuota"),
        ("servicequotas", _quota, "GetServiceQuota"),
        ("sns", _topic, "Publish"),
        ("ssm", _parameter, "GetParameter GetParametersByPath"),
        ("sts", _role, "AssumeRole"),
        ("sts", _free, "GetCallerIdentity"),
    )
    for operation in operations.split()
}
