# Sidecars without a disk: a stop of all pods signs everybody out. For a new site, take
# sidecar-statefulset.yaml. It needs service.yaml, and Kubernetes 1.30 or later.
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
      initContainers:
        - name: sessions
          # Built with configs/node.Dockerfile.
          image: replica-node:1
          args: ["run"]
          # A sidecar: the application starts after its startup probe has passed, and stops before it.
          restartPolicy: Always
          ports:
            - {name: quic, containerPort: 7001, protocol: UDP}
            # Not 7001 again: kubectl and kustomize tell ports apart by their number alone.
            - {name: health, containerPort: 7002}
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
            - {name: REPLICA__RESP__LISTEN, value: "127.0.0.1:6379"}
            # [::] is IPv4 and IPv6. On a kernel without IPv6, write 0.0.0.0.
            - {name: REPLICA__APP__HTTP, value: "[::]:7002"}
          # Ten minutes to open the port. A program may first wait cluster.return_within for other nodes.
          startupProbe:
            failureThreshold: 600
            httpGet:
              path: /live
              port: health
            periodSeconds: 1
          readinessProbe:
            httpGet:
              path: /health
              port: health
            periodSeconds: 2
          # Never /health: a restart would lose the sessions of a node that is only cut off.
          livenessProbe:
            failureThreshold: 6
            httpGet:
              path: /live
              port: health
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
            runAsUser: 65532
      containers:
        # Your application. Its session store is at 127.0.0.1:6379. It must exit on SIGTERM, or the
        # node gets no time to hand over.
        - name: my-service
          # For runAsNonRoot, its USER must be a number other than 0.
          image: my-service:1
          ports:
            - {name: http, containerPort: 8080}
          readinessProbe:
            periodSeconds: 2
            tcpSocket:
              port: http
          # Requests still arrive until every proxy knows that this pod stops.
          lifecycle:
            preStop:
              sleep:
                seconds: 7
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
