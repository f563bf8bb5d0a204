apiVersion: apps/v1
kind: DaemonSet
metadata: { name: firedrill-agent }
spec:
  {{- include "firedrill.pods" (dict "component" "agent" "root" .) | nindent 2 }}
    spec:
      automountServiceAccountToken: false
      hostPID: true
      nodeSelector: {{ toJson .Values.agent.nodeSelector }}
      tolerations: {{ toJson .Values.agent.tolerations }}
      containers:
        - name: agent
          image: {{ .Values.image }}
          command: [firedrill, kubernetes, agent, /host/cgroup, /host/state]
          # It signals other pods' processes, freezes their cgroups and enters their network namespaces.
          securityContext: { privileged: true, runAsUser: 0, readOnlyRootFilesystem: true }
          startupProbe: { tcpSocket: { port: 7415 }, periodSeconds: 1, failureThreshold: 120 }
          resources: {{ toJson .Values.agent.resources }}
          volumeMounts:
            - { name: tls, mountPath: /etc/firedrill/tls }
            - { name: cgroups, mountPath: /host/cgroup }
            - { name: state, mountPath: /host/state }
      volumes:
        - { name: tls, secret: { secretName: firedrill-worker } }
        - { name: cgroups, hostPath: { path: {{ .Values.agent.cgroups }}, type: Directory } }
        # The undo journal outlives the pod but not a reboot, like the faults in it.
        - { name: state, hostPath: { path: /run/firedrill-{{ .Release.Namespace }}, type: DirectoryOrCreate } }
