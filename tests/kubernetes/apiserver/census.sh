#!/bin/sh
# Counts the calls of a real control plane, and those of `ringbolt bench cluster`. See ../README.md.
set -eu
cd "$(dirname "$0")"
../build.sh kube-controller-manager kube-scheduler
go build -trimpath -o ../bin/kwok sigs.k8s.io/kwok/cmd/kwok
./run.sh -census "$@"
exec ../../../perf/pages --census
