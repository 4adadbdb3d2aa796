apiVersion: v2
name: kvorum
description: A replicated configuration store that keeps answering, and never lies, while machines die.
type: application
version: 1.3.0
appVersion: 1.3.0
kubeVersion: ">=1.30.0-0" # for the action `sleep` in preStop
