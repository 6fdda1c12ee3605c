#!/bin/sh
# Lets envtest start a server and kube-apiserver. See ../README.md.
set -eu
cd "$(dirname "$0")"
[ -n "${TEST_ASSET_KUBE_APISERVER:-}" ] || ../build.sh kube-apiserver
exec go test -vet=all -count=1 "$@" .
