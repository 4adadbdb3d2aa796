apiVersion: v2
name: kvorum
description: A replicated, Consul-compatible configuration store with canary rollouts.
type: application
version: 5.0.0
appVersion: 5.0.0
kubeVersion: ">=1.30.0-0" # required for the preStop `sleep` action
