apiVersion: v2
name: sluice
description: Runs an application on replicated SQLite databases, with Sluice as a sidecar
version: 0.3.0
appVersion: 0.3.0
# Sidecar containers and the lifecycle action "sleep".
kubeVersion: ">=1.30.0-0"
