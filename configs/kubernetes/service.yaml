# What the other manifests in this folder need. Apply this file and one of them:
#
#   kubectl create secret generic my-service --from-literal=secret="$(openssl rand -hex 32)"
#   kubectl apply -f service.yaml -f statefulset.yaml
#
# scripts/chart.sh renders this file from the chart in configs/helm.
---
# For visitors: point your Ingress here.
apiVersion: v1
kind: Service
metadata:
  name: my-service
spec:
  selector: {app: my-service}
  ports:
    - {name: http, port: 80, targetPort: http}
---
# For the nodes: this name resolves to all pods.
apiVersion: v1
kind: Service
metadata:
  name: my-service-nodes
spec:
  clusterIP: None
  # A pod is ready only after it has found the others.
  publishNotReadyAddresses: true
  selector: {app: my-service}
  ports:
    - {name: quic, port: 7001, protocol: UDP}
---
# Maintenance of machines stops one pod at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: my-service
spec:
  maxUnavailable: 1
  # Not AlwaysAllow: a pod whose application crashes is not ready, but its sidecar holds sessions.
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector:
    matchLabels: {app: my-service}
