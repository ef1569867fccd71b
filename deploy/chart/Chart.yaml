apiVersion: v2
name: jeton
description: A Raft-replicated store for refresh tokens, sessions and revocations
type: application
version: 0.4.0-dev
appVersion: 0.4.0-dev
# The kubelet itself waits before a stop (see `preStop`).
kubeVersion: ">=1.30.0-0"
