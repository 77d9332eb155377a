apiVersion: v2
name: chorale
description: A replicated publish/subscribe log
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.30.0-0"
