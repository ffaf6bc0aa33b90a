# Maintenance of machines stops one pod at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "replica.name" . }}
spec:
  maxUnavailable: 1
  # Not AlwaysAllow: a pod whose application crashes is not ready, but its sidecar holds sessions.
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector:
    matchLabels: {app: {{ include "replica.name" . }}}
