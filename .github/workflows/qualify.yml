# Runs the release files that production installs, and the upgrade to the newest RabbitMQ and the whole
# suite on it: docs/upgrades.md.
name: Qualify

on:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  newest:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      version: ${{ steps.find.outputs.version }}
    steps:
      - name: Find the newest release
        id: find
        shell: bash
        env:
          GH_TOKEN: ${{ github.token }}
        run: | # by number, because the latest by date can be a patch of an older series
          version=$(gh release list --repo rabbitmq/rabbitmq-server --exclude-drafts --exclude-pre-releases --json tagName --jq '.[].tagName' |
            grep -xE 'v[0-9]+\.[0-9]+\.[0-9]+' | sort -V | tail -n 1)
          echo "version=${version#v}" >>"$GITHUB_OUTPUT"

  suite:
    needs: newest
    uses: ./.github/workflows/suite.yml
    with:
      rabbitmq: ${{ needs.newest.outputs.version }}

  qualify:
    name: ${{ matrix.versions }}
    needs: newest
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    env:
      RABBITMQ: ${{ matrix.versions != 'production' && needs.newest.outputs.version || '' }}
    strategy:
      fail-fast: false
      matrix:
        versions: [production, newest RabbitMQ]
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
      - run: sudo chown -R root . # git refuses another user's repository
      - run: sudo env "PATH=$PATH" make qualify ENV=production RABBITMQ="${RABBITMQ:-}"
      - if: always()
        run: |
          sudo chown -R "$USER" .
          [ ! -f qualify-report/verdict.txt ] || sed 's/^/    /' qualify-report/verdict.txt >>"$GITHUB_STEP_SUMMARY"
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs of ${{ matrix.versions }}
          path: qualify-report
          if-no-files-found: ignore
