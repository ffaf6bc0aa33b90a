# Nodes without a disk: a crash of all pods signs everybody out. For a new site, take statefulset.yaml.
# It needs service.yaml.
#
# scripts/chart.sh renders this file from the chart in configs/helm.
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: my-service
spec:
  replicas: 3
  # A rollout goes on only when a new pod has stayed ready for this long. So a version that crashes
  # soon after its start stalls the rollout.
  minReadySeconds: 20
  strategy:
    # An old pod stops only when its replacement is ready.
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {app: my-service}
  template:
    metadata:
      labels:
        app: my-service
    spec:
      # Covers the drain, open requests and the handover of many sessions.
      terminationGracePeriodSeconds: 120
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          # Most pods on one machine would stop the site with it. Fewer machines than pods share them.
          whenUnsatisfiable: DoNotSchedule
          # A machine that is lost, cordoned or reserved must not hold the pods of the others back.
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app: my-service}
          # The pods that a rollout is about to stop do not count.
          matchLabelKeys: [pod-template-hash]
      containers:
        - name: my-service
          # Built with configs/docker/Dockerfile.
          image: my-service:1
          # [::] is IPv4 and IPv6. On a kernel without IPv6, write 0.0.0.0.
          args: ["[::]:8080"]
          ports:
            - {name: http, containerPort: 8080}
            - {name: quic, containerPort: 7001, protocol: UDP}
          env:
            - name: REPLICA__CLUSTER__SECRET
              valueFrom:
                secretKeyRef: {name: my-service, key: secret}
            - name: REPLICA__CLUSTER__RETIRED_SECRETS
              valueFrom:
                secretKeyRef: {name: my-service, key: retired, optional: true}
            - {name: REPLICA__CLUSTER__SEEDS, value: my-service-nodes}
            # In primary-backup, the copies of a session are then not all lost with one machine.
            - name: REPLICA__NODE__ZONE
              valueFrom:
                fieldRef: {fieldPath: spec.nodeName}
            # A stop of all pods signs everybody out.
            - {name: REPLICA__PERSISTENCE__ENABLED, value: "false"}
          # Ten minutes to open the port. A program may first wait cluster.return_within for other nodes.
          startupProbe:
            failureThreshold: 600
            httpGet:
              path: /live
              port: http
            periodSeconds: 1
          readinessProbe:
            httpGet:
              path: /health
              port: http
            periodSeconds: 2
          # Never /health: a restart would lose the sessions of a node that is only cut off.
          livenessProbe:
            failureThreshold: 6
            httpGet:
              path: /live
              port: http
            timeoutSeconds: 5
          # Sessions may take half of the memory.
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 250m
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
