# Three JetStream servers for scenarios/kubernetes/nats-pods-sessions.yaml. The image needs only `nats-server`.
apiVersion: v1
kind: Service
metadata: { name: nats }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: nats }
  ports: [{ name: client, port: 4222 }, { name: peer, port: 6222 }]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: nats }
spec:
  serviceName: nats
  replicas: 3
  podManagementPolicy: Parallel
  selector: { matchLabels: { app: nats } }
  template:
    metadata: { labels: { app: nats } }
    spec:
      enableServiceLinks: false
      containers:
        - name: nats
          image: localhost/nats:1
          env: [{ name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }]
          command:
            - nats-server
            - --server_name=$(POD)
            - --jetstream
            - --store_dir=/data
            - --http_port=8222
            - --cluster_name=nats
            - --cluster=nats://0.0.0.0:6222
            - --routes=nats://nats-0.nats:6222,nats://nats-1.nats:6222,nats://nats-2.nats:6222
          readinessProbe: { httpGet: { path: "/healthz?js-server-only=true", port: 8222 }, periodSeconds: 1 }
          resources: { requests: { cpu: 200m } }
          volumeMounts: [{ name: data, mountPath: /data }]
      # It outlives a killed container, but not the pod.
      volumes: [{ name: data, emptyDir: { medium: Memory } }]
