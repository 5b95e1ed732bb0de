apiVersion: v2
name: conclave
description: Locks, elections, job queues and timestamps for programs on many machines
type: application
version: 0.2.0
appVersion: "0.2.0"
# For the sleep action of the preStop hook. The suffix admits versions such as 1.30.2-gke.1.
kubeVersion: ">=1.30.0-0"
