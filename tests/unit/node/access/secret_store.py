"""Secrets Manager's versions and staging labels, with reads that can lag behind the writes."""

from tests.unit.node.fakes import client_error


def short_name(secret_id):
    name = secret_id.removesuffix("-AbCdEf").removeprefix("arn:").removesuffix("/credentials")
    return name.rpartition("/")[2].replace("-", "_")


class SecretStore:
    def __init__(self, clock):
        self.clock = clock
        self.versions = {}
        self.history = {}
        self.lag = lambda: 0
        """By how many seconds the next read is stale. It may also raise."""
        self.written = lambda: None

    def create(self, name, text):
        self.versions[name] = {}
        self.history[name] = [(float("-inf"), {})]
        self.edit(name, text)

    def labels(self, name):
        return self.history[name][-1][1]

    def text(self, name, stage="AWSCURRENT"):
        return self.versions[name][self.labels(name)[stage]]["SecretString"]

    def edit(self, name, text):
        self.label(name, "AWSCURRENT", self._add(name, f"{name}-{self.clock.monotonic()}", text))

    def label(self, name, stage, version):
        labels = dict(self.labels(name))
        if stage == "AWSCURRENT" and labels.get(stage, version) != version:
            labels["AWSPREVIOUS"] = labels[stage]
        self.history[name].append((self.clock.monotonic(), labels | {stage: version}))

    def _add(self, name, version, text):
        if version in self.versions[name]:
            raise client_error("ResourceExistsException")
        self.clock.sleep(0.01)
        self.versions[name][version] = {"VersionId": version, "SecretString": text, "CreatedDate": self.clock.now()}
        return version

    def get_secret_value(self, **request):
        name, then = short_name(request["SecretId"]), self.clock.monotonic() - self.lag()
        seen = [labels for at, labels in self.history[name] if at <= then]
        version = request.get("VersionId") or seen[-1].get(request.get("VersionStage", "AWSCURRENT"))
        if version not in self.versions[name] or not any(version in labels.values() for labels in seen):
            raise client_error("ResourceNotFoundException")
        return self.versions[name][version]

    def put_secret_value(self, **request):
        name = short_name(request["SecretId"])
        [stage] = request["VersionStages"]
        self.label(name, stage, self._add(name, request["ClientRequestToken"], request["SecretString"]))
        self.written()

    def update_secret_version_stage(self, **request):
        name, stage = short_name(request["SecretId"]), request["VersionStage"]
        if self.labels(name)[stage] != request["RemoveFromVersionId"]:
            raise client_error("InvalidParameterException")
        self.label(name, stage, request["MoveToVersionId"])
        self.written()
