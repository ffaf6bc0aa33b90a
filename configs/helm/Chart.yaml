apiVersion: v2
name: replica
description: Runs your web service with replicated sessions, embedded or in a sidecar.
type: application
version: 0.3.10
appVersion: 0.3.10
