#!/bin/sh
# Compiles the plugin with the Erlang on PATH and runs its EUnit tests.
# Usage: run.sh PLUGINS, a RabbitMQ's plugins directory. Only its headers are used: another Erlang may have built it.
set -eu
plugins=$(cd "$1" && pwd)
cd "$(dirname "$0")/.."
build=$(mktemp -d)
trap 'rm -rf "$build"' EXIT
for application in amqp10_common khepri rabbit rabbit_common rabbitmq_management_agent rabbitmq_web_dispatch; do
    mkdir -p "$build/lib/$application/ebin"
    cp -R "$plugins/$application"-[0-9]*/include "$build/lib/$application"
done
export ERL_LIBS="$build/lib"
erlc +export_all +nowarn_export_all -o "$build" src/*/*.erl test/*.erl
cp src/guards.json "$build"
erl -noinput -pa "$build" -eval 'io:format("Erlang ~s~n", [erlang:system_info(otp_release)]),
    halt(case eunit:test(plugin_tests) of ok -> 0; _ -> 1 end).'
