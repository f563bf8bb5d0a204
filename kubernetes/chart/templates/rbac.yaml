{{- $name := printf "firedrill-%s" .Release.Namespace }}
{{- $subjects := list (dict "kind" "ServiceAccount" "name" "firedrill-controller" "namespace" .Release.Namespace) | toJson }}
apiVersion: v1
kind: ServiceAccount
metadata: { name: firedrill-controller }
---
# In its own namespace, the controller finds its agents and generators.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: firedrill-controller }
rules:
  - { apiGroups: [""], resources: [pods], verbs: [list] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: firedrill-controller }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: firedrill-controller }
subjects: {{ $subjects }}
---
# RBAC cannot restrict these by name or label, so admission.yaml does.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: {{ $name }} }
rules:
  - { apiGroups: [""], resources: [namespaces, nodes], verbs: [get, list] }
  {{- if .Values.allowDeploy }}
  - { apiGroups: [""], resources: [namespaces], verbs: [create, delete] }
  - { apiGroups: [rbac.authorization.k8s.io], resources: [rolebindings], verbs: [create] }
  - { apiGroups: [rbac.authorization.k8s.io], resources: [clusterroles], resourceNames: [{{ $name }}-run], verbs: [bind] }
  {{- end }}
  {{- if .Values.allowDrain }}
  - { apiGroups: [""], resources: [nodes], verbs: [patch] }
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: { name: {{ $name }} }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }} }
subjects: {{ $subjects }}
---
# The controller binds this in each namespace that it creates.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: { name: {{ $name }}-run }
rules:
  - { apiGroups: [""], resources: [pods], verbs: [list, watch] }
  - { apiGroups: [""], resources: [pods/log], verbs: [get] }
  - { apiGroups: [""], resources: [pods/eviction], verbs: [create] }
  - { apiGroups: [""], resources: [services, configmaps], verbs: [create, patch] }
  - { apiGroups: [apps], resources: [statefulsets], verbs: [create, patch] }
  - { apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [create, patch] }
{{- range .Values.attachNamespaces }}
---
# It can delete pods here, but no other object.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: {{ $name }}-attach, namespace: {{ . }} }
rules:
  - { apiGroups: [""], resources: [pods], verbs: [list, watch, delete] }
  - { apiGroups: [""], resources: [pods/log], verbs: [get] }
  - { apiGroups: [""], resources: [pods/eviction], verbs: [create] }
  - { apiGroups: [""], resources: [services], verbs: [list] }
  - { apiGroups: [apps], resources: [statefulsets], verbs: [get, patch] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: {{ $name }}-attach, namespace: {{ . }} }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-attach }
subjects: {{ $subjects }}
{{- end }}
