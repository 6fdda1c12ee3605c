#!/bin/sh
# Fills the store through a real kube-apiserver, and waits until it recovers. See ../README.md.
exec "$(dirname "$0")/run.sh" -full "$@"
