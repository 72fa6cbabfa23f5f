# make help
ENV ?= local

# An environment with an `aws_endpoint` lives in the lab: an emulated AWS and three hosts on this machine.
LAB := $(shell grep -ls '^aws_endpoint:' environments/* | grep -qixE 'environments/$(ENV)\.ya?ml' && echo lab)
PYTHON := .venv/bin/python
CLI := $(PYTHON) -m rabbitmq_ec2
# Byte code is kept, whatever the shell says: aws-cdk-lib takes seconds to compile.
unexport PYTHONDONTWRITEBYTECODE
export PYTHONPATH := $(CURDIR)
MAKEFLAGS += --no-print-directory

# RABBITMQ=VERSION or RABBITMQ=PATH runs that generic Unix archive in place of Debian's package: docs/lab.md.
# Some tests run in copies of the project, which need an absolute path. Those without a broker must not see it.
ifneq ($(and $(filter %.tar.xz,$(RABBITMQ)),$(filter-out /% ~/%,$(firstword $(RABBITMQ)))),)
override RABBITMQ := $(CURDIR)/$(RABBITMQ)
MAKEOVERRIDES := $(filter-out RABBITMQ=%,$(MAKEOVERRIDES))
endif
export RABBITMQ
quick-unit quick-lint lint unit docs snapshots: override RABBITMQ :=

.DEFAULT_GOAL := help
.PHONY: help setup runtime dev check deploy destroy status password test quick-lab quick-unit quick-lint test-rest test-all test-combinations test-clients test-nfs test-upgrade qualify lint unit proof lab-test plugin-test schema docs snapshots picture requirements benchmark-recovery benchmark-messaging example drill drill-changes drill-migration

help: ## list the targets
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/^([a-z-]+):.*## (.*)/  \1|\2/' | column -t -s '|'

setup:
	@./setup.sh $(or $(LAB),python)

runtime:
	@./setup.sh python

dev:
	@./setup.sh dev

check: runtime ## validate environments/$(ENV).yaml
	@$(CLI) check $(ENV)

deploy: setup check ## deploy ENV (default: local, the lab on this machine) and wait until the cluster is ready
	@$(if $(LAB),$(CLI) lab up --env $(ENV))
	@$(CLI) deploy --env $(ENV) $(if $(LAB),--yes)

destroy: setup ## remove the lab, or delete the AWS stacks of ENV (unless protected)
	@$(if $(LAB),$(CLI) lab down --env $(ENV),$(CLI) cdk --env $(ENV) destroy --all)

status: runtime ## show ENV's nodes, endpoints and health
	@$(CLI) status --env $(ENV)

password: runtime ## print ENV's administrator password
	@$(CLI) password --env $(ENV)

# What `make test` runs besides the linters. `make test-rest` runs every test of `unit` and `lab-test` that is not listed.
QUICK_UNIT := tests/synth/test_snapshots.py $(addprefix tests/unit/,docs node settings \
    operations/test_survey.py operations/test_status_stopped_virtual_host.py \
    $(addprefix operations/backup/test_,dangerous_policies.py expiry.py routing.py rules.py))
QUICK_LAB := $(addprefix tests/lab/,queues/test_combinations.py test_deploy.py test_drills.py)

# The lab's tests mostly wait, so the other checks run beside them.
test: ## lint, snapshots, fast unit tests, a sample of queue features, and a lab cluster that loses nodes
	@tests/progress.sh setup ./setup.sh tests
	@$(MAKE) --jobs=3 quick-lab quick-unit quick-lint

# Both use an xdist worker, because only those wait for a file that has the marker `alone`.
quick-lab:
	@tests/progress.sh lab .venv/bin/pytest -q -x -n 1 --dist loadfile --no-loadscope-reorder $(QUICK_LAB)

quick-unit:
	@tests/progress.sh unit nice .venv/bin/pytest -q -n 1 -m "not proof and not drill" $(QUICK_UNIT)

quick-lint:
	@tests/progress.sh lint nice $(MAKE) lint

test-rest: ## the other unit, template and lab tests, which CI runs after `make test`
	@tests/progress.sh setup ./setup.sh tests
	@tests/progress.sh unit $(MAKE) unit WITHOUT="$(QUICK_UNIT)"
	@tests/progress.sh lab $(MAKE) lab-test WITHOUT="$(QUICK_LAB)"

test-all: dev ## `make test`, then every other test: hours. Skips what has passed. ONLY="test_upgrade.py" selects files
	@$(PYTHON) -m tests.resume $(ONLY)

test-combinations: ## run random client actions on all pairs of queue features, on three brokers with a new seed
	@./setup.sh lab
	@tests/progress.sh combinations .venv/bin/pytest -q -s -m drill tests/lab/queues/test_combinations.py tests/lab/dead_letters/test_dead_letter_combinations.py

test-nfs: ## run a node's storage code on a real NFS client in QEMU, through power cuts and an outage
	@./setup.sh nfs
	@.venv/bin/pytest -v -s -x -m drill tests/nfs

test-clients: ## run client libraries and frameworks through rolls and a node's absence in a lab
	@./setup.sh clients
	@.venv/bin/pytest -q -s -m drill tests/lab/clients

test-upgrade: ## deploy each release in a lab, store data, then deploy this tree. RELEASE=COMMIT rolls from another commit
	@./setup.sh lab
	@.venv/bin/pytest -q -s -m drill tests/lab/upgrade/test_upgrade.py tests/lab/upgrade/test_upgrade_temporary_queues.py

qualify: ## test ENV's release files in a lab, without AWS. RABBITMQ=, ERLANG= or CONSUL= tests the upgrade to that version
	@./setup.sh lab
	@$(PYTHON) -m tests.lab.qualify '$(ENV)' --rabbitmq='$(RABBITMQ)' --erlang='$(ERLANG)' --consul='$(CONSUL)'

lint: dev ## run ruff, mypy, import-linter, shellcheck, cfn-lint and cdk-nag
	@.venv/bin/ruff check . && .venv/bin/ruff format --check .
	@.venv/bin/mypy
	@.venv/bin/lint-imports --no-logo --no-cache
	@git ls-files -z '*.sh' .ci/run 'rabbitmq_ec2/lab/hosts/files/usr/*bin/*' | xargs -0 .venv/bin/shellcheck
	@.venv/bin/pytest -q tests/synth/test_guidelines.py # cfn-lint and cdk-nag

unit: dev ## run unit and template tests
	@.venv/bin/pytest -q -n 2 --dist loadgroup tests/unit tests/synth messaging/tests -m "not proof and not drill" --ignore tests/synth/test_guidelines.py $(WITHOUT:%=--ignore=%)

proof: dev ## test the messaging library with crashes and interleavings
	@.venv/bin/pytest -q -n 2 messaging/tests -m proof

lab-test: ## run the tests that need a lab
	@./setup.sh jobs
	@.venv/bin/pytest -q -x -n 2 --dist loadgroup tests/lab $(WITHOUT:%=--ignore=%)

plugin-test: ## compile the plugin on production's Erlang and run its EUnit tests (also part of lab-test)
	@./setup.sh lab
	@.venv/bin/pytest -q tests/lab/plugin/test_plugin_eunit.py

schema: runtime ## regenerate the JSON Schemas in environments/
	@$(CLI) schema > environments/schema.json
	@$(CLI) migrate schema > environments/migration.schema.json

docs: dev schema ## regenerate docs/reference and the JSON Schemas
	@$(PYTHON) -m docs.generate

snapshots: dev ## update the template snapshots in tests/synth/snapshots
	@UPDATE_SNAPSHOTS=1 .venv/bin/pytest -q tests/synth/test_snapshots.py tests/synth/test_messaging.py -k match_the_snapshot

picture: setup ## redraw docs/architecture.png (needs Graphviz)
	@.venv/bin/uv run --quiet docs/architecture.py

benchmark-recovery: setup ## time recovery, rolls and random faults in ENV's lab; takes an hour
	@$(CLI) drill roll roll-undrained lose-one lose-two lose-three random --env $(ENV)

benchmark-messaging: dev ## count what the messaging library's requests cost on DynamoDB
	@$(PYTHON) -m benchmarks.messaging_costs

example: setup ## run examples/orders in ENV's lab, on DynamoDB or with STORE=postgresql
	@$(if $(filter postgresql,$(STORE)),./setup.sh tests)
	@$(PYTHON) -m examples.orders --env $(ENV) --store $(or $(STORE),dynamodb)

drill: setup ## run all drills (or DRILL) against ENV; reports go to drill-report/. RESUME=1 skips those that passed
	@$(CLI) drill $(or $(DRILL),all) --env $(ENV) $(if $(filter-out 0,$(RESUME)),--resume)

drill-changes: ## test live changes and every alarm, in separate labs
	@./setup.sh clients
	@.venv/bin/pytest -q -x -m drill tests/lab --ignore tests/lab/clients --deselect tests/lab/upgrade/test_qualify.py --ignore tests/lab/migration --ignore-glob '*/test_migration*.py'

drill-migration: ## test migration with a new seed, old sources (needs micromamba), rollback, and 60 services with a node loss
	@./setup.sh clients
	@.venv/bin/pytest -q -s -x -m drill tests/lab/migration tests/lab/test_migration*.py

LOCK := .venv/bin/uv pip compile --quiet --universal --generate-hashes --no-emit-index-url \
    --no-annotate --no-emit-package pip --custom-compile-command "make requirements" pyproject.toml
MOVE := $(if $(filter all,$(UPGRADE)),--upgrade,$(addprefix --upgrade-package=,$(UPGRADE)))

requirements: dev ## lock the dependencies of pyproject.toml. UPGRADE="boto3 pika" moves those pins, and UPGRADE=all every pin
	@$(LOCK) --all-extras --group dev $(MOVE) --output-file requirements-dev.txt
	@$(LOCK) --extra drills --group test --constraint requirements-dev.txt --output-file requirements.txt
	@$(filter-out pyproject.toml --generate-hashes,$(LOCK)) --group clients $(MOVE) \
	    --output-file tests/lab/clients/requirements.txt
