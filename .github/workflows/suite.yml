# `make test test-rest` on one release of RabbitMQ, for the other workflows.
name: Suite

on:
  workflow_call:
    inputs:
      rabbitmq:
        description: A version, `default` for that of environments/production.yaml, or `debian` for the lab's package
        type: string
        required: true

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # upgrade tests read the released commits
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - name: Install Maven
        run: |
          curl -fsSL https://repo.maven.apache.org/maven2/org/apache/maven/apache-maven/3.10.3/apache-maven-3.10.3-bin.tar.gz | tar -xz -C "$RUNNER_TEMP"
          echo "$RUNNER_TEMP/apache-maven-3.10.3/bin" >>"$GITHUB_PATH"
      - name: Choose the release of RabbitMQ
        if: inputs.rabbitmq != 'debian'
        env:
          WANTED: ${{ inputs.rabbitmq }}
        run: |
          [ "$WANTED" != default ] || WANTED=$(yq -e .versions.rabbitmq.version environments/production.yaml)
          echo "RABBITMQ=$WANTED" >>"$GITHUB_ENV"
      - run: sudo chown -R root . # git refuses another user's repository
      - run: sudo env "PATH=$PATH" "JAVA_HOME=$JAVA_HOME" make test RABBITMQ="${RABBITMQ:-}"
      - run: sudo env "PATH=$PATH" "JAVA_HOME=$JAVA_HOME" make test-rest RABBITMQ="${RABBITMQ:-}"
      - if: always()
        run: sudo chown -R "$USER" .
