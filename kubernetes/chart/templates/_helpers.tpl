{{/* The selector and pod metadata of a component. Each upgrade issues new certificates, so it restarts every pod. */}}
{{- define "firedrill.pods" -}}
selector:
  matchLabels: { firedrill.component: {{ .component }} }
template:
  metadata:
    labels: { firedrill.component: {{ .component }} }
    annotations: { firedrill.revision: {{ .root.Release.Revision | quote }} }
{{- end }}

{{- define "firedrill.unprivileged" -}}
securityContext:
  runAsNonRoot: true
  runAsUser: 914
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
  seccompProfile: { type: RuntimeDefault }
{{- end }}
