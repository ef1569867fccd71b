apiVersion: v2
name: jeton
description: A Raft-replicated store for refresh tokens, sessions and revocations
type: application
version: 0.5.0-dev
appVersion: 0.5.0-dev
# The `preStop` hook needs the kubelet's built-in sleep action.
kubeVersion: ">=1.30.0-0"
