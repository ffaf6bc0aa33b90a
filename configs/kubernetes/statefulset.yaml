# Nodes with a disk: sessions also survive a stop of all pods. It needs service.yaml.
# Before Kubernetes 1.34, minReadySeconds has no effect here, so the readiness probe has an
# initialDelaySeconds. From 1.34 you can remove that delay, and pods then serve sooner.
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
            - {name: REPLICA__PERSISTENCE__DIR, value: /data/sessions}
          volumeMounts:
            - {name: data, mountPath: /data}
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
            initialDelaySeconds: 20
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
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          # More than three times the memory for sessions.
          requests: {storage: 2Gi}
