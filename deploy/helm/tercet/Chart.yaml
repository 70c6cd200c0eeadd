apiVersion: v2
name: tercet
description: A replicated message queue that speaks the protocols of SQS and SNS
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.25.0-0"
