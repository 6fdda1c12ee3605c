#!/bin/sh
# Builds kube-apiserver and the driver, and judges a server with them. See ../README.md.
set -eu
cd "$(dirname "$0")"
../build.sh kube-apiserver
go build -trimpath -o ../bin/driver ./driver
exec ../bin/driver "$@"
