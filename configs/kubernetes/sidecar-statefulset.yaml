# An application in any language, with a node beside it that speaks the Redis protocol, and a disk.
# It needs service.yaml, and Kubernetes 1.30 or later. See statefulset.yaml on initialDelaySeconds.
#
# scripts/chart.sh renders this file from the chart in configs/helm.
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: my-service
spec:
  replicas: 3
  # A rollout goes on only when a new pod has stayed ready for this long. So a version that crashes
  # soon after its start stalls the rollout.
  minReadySeconds: 20
  serviceName: my-service-nodes
  # By default, the second pod starts when the first is ready, which may wait for the second.
  podManagementPolicy: Parallel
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
      # Without OnRootMismatch, each start opens the files to the group.
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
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
            - {name: REPLICA__PERSISTENCE__DIR, value: /data/sessions}
            - {name: REPLICA__RESP__LISTEN, value: "127.0.0.1:6379"}
            # [::] is IPv4 and IPv6. On a kernel without IPv6, write 0.0.0.0.
            - {name: REPLICA__APP__HTTP, value: "[::]:7002"}
          volumeMounts:
            - {name: data, mountPath: /data}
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
            initialDelaySeconds: 20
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
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          # More than three times the memory for sessions.
          requests: {storage: 2Gi}
