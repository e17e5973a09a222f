apiVersion: v2
name: ballast
description: Replicated block storage for databases
type: application
version: 0.3.0
appVersion: 0.3.0
kubeVersion: ">=1.34.0-0"
