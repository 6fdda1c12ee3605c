#!/bin/sh
# Measures the server's CPU time per pod under a real kube-apiserver. See ../README.md.
exec "$(dirname "$0")/run.sh" -cost "$@"
