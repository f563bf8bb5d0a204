apiVersion: apps/v1
kind: Deployment
metadata: { name: firedrill-controller }
spec:
  # A starting controller removes the namespaces and cordons of every earlier one, so only one may run.
  replicas: 1
  strategy: { type: Recreate }
  {{- include "firedrill.pods" (dict "component" "controller" "root" .) | nindent 2 }}
    spec:
      serviceAccountName: firedrill-controller
      # On SIGTERM it heals and removes its runs.
      terminationGracePeriodSeconds: 150
      nodeSelector: {{ toJson .Values.controller.nodeSelector }}
      containers:
        - name: controller
          image: {{ .Values.image }}
          # Only a port-forward reaches the loopback address.
          command:
            - firedrill
            - serve
            - --listen=127.0.0.1:7414
            - --token-file=/etc/firedrill/tls/token
            - --max-runs={{ .Values.maxRuns }}
            {{- range .Values.allowImages }}
            - --allow-image={{ . }}
            {{- end }}
            {{- range .Values.allowDrivers }}
            - --allow-program={{ . }}
            {{- end }}
          workingDir: /var/lib/firedrill
          env:
            - { name: FIREDRILL_STATE_DIR, value: /var/lib/firedrill/state }
            - { name: FIREDRILL_CHART_NAMESPACE, value: {{ .Release.Namespace | quote }} }
            - { name: FIREDRILL_CHART_IMAGE, value: {{ .Values.image | quote }} }
            - { name: FIREDRILL_CHART_MAX_TARGETS, value: {{ .Values.maxTargets | quote }} }
            - { name: FIREDRILL_CHART_STORAGE_CLASS, value: {{ .Values.storageClass | quote }} }
          # The kubelet cannot dial the loopback address either. 1CF6 is the port, and 0A the state LISTEN.
          startupProbe:
            exec: { command: [grep, -q, ":1CF6 00000000:0000 0A", /proc/net/tcp] }
            periodSeconds: 1
            failureThreshold: 120
          resources: {{ toJson .Values.controller.resources }}
          {{- include "firedrill.unprivileged" . | nindent 10 }}
          volumeMounts:
            - { name: tls, mountPath: /etc/firedrill/tls }
            - { name: runs, mountPath: /var/lib/firedrill }
      volumes:
        - { name: tls, secret: { secretName: firedrill-controller } }
        - { name: runs, emptyDir: {} }
