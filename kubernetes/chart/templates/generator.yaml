apiVersion: apps/v1
kind: Deployment
metadata: { name: firedrill-generator }
spec:
  replicas: {{ .Values.generators }}
  # The controller must never find a pod with the previous certificate.
  strategy: { type: Recreate }
  {{- include "firedrill.pods" (dict "component" "generator" "root" .) | nindent 2 }}
    spec:
      automountServiceAccountToken: false
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { firedrill.component: generator } }
      containers:
        - name: generator
          image: {{ .Values.image }}
          command: [firedrill, kubernetes, generator]
          startupProbe: { tcpSocket: { port: 7415 }, periodSeconds: 1, failureThreshold: 120 }
          resources: {{ toJson .Values.controller.resources }}
          {{- include "firedrill.unprivileged" . | nindent 10 }}
          volumeMounts:
            - { name: tls, mountPath: /etc/firedrill/tls }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - { name: tls, secret: { secretName: firedrill-worker } }
        - { name: tmp, emptyDir: {} }
