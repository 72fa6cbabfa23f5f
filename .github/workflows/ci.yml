# What .ci/run runs, on Debian's RabbitMQ and on the default version, and a package build.
# qualify.yml tests the release files that production installs.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    name: test (${{ matrix.rabbitmq }})
    strategy:
      fail-fast: false
      matrix:
        rabbitmq: [debian, default]
    uses: ./.github/workflows/suite.yml
    with:
      rabbitmq: ${{ matrix.rabbitmq }}

  plugin:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: erlef/setup-beam@v1
        with:
          otp-version: "27"
      - name: Fetch production's RabbitMQ for its headers
        run: |
          version=$(yq .versions.rabbitmq.version environments/production.yaml)
          curl -fsSL "https://github.com/rabbitmq/rabbitmq-server/releases/download/v$version/rabbitmq-server-generic-unix-$version.tar.xz" |
            tar -xJ -C "$RUNNER_TEMP"
      - run: plugin/test/run.sh "$RUNNER_TEMP"/rabbitmq_server-*/plugins

  package:
    runs-on: ${{ matrix.os }}
    timeout-minutes: 20
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, macos-15]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: pip install build && python -m build && python -m build --outdir dist messaging
      - run: pip install dist/rabbitmq_ec2-*.whl pytest
      - name: Create and test a project outside the checkout
        working-directory: ${{ runner.temp }}
        run: |
          rabbitmq-ec2 init project
          cd project
          UPDATE_SNAPSHOTS=1 pytest -q
      - if: runner.os == 'Linux'
        uses: actions/upload-artifact@v7
        with:
          name: distributions
          path: dist
