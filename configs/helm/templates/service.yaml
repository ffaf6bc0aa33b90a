{{- $name := include "replica.name" . -}}
# For visitors: point your Ingress here.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
spec:
  selector: {app: {{ $name }}}
  ports:
    - {name: http, port: 80, targetPort: http}
---
# For the nodes: this name resolves to all pods.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "replica.fullname" . }}-nodes
spec:
  clusterIP: None
  # A pod is ready only after it has found the others.
  publishNotReadyAddresses: true
  selector: {app: {{ $name }}}
  ports:
    - {name: quic, port: 7001, protocol: UDP}
