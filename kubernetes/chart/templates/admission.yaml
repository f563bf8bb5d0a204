{{- $name := printf "firedrill-%s" .Release.Namespace }}
# Confines the controller's cluster-wide rights to run namespaces and to nodes that opted in.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: { name: {{ $name }} }
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], resources: [namespaces], operations: [CREATE, DELETE] }
      - { apiGroups: [""], apiVersions: [v1], resources: [nodes], operations: [UPDATE] }
      - { apiGroups: [rbac.authorization.k8s.io], apiVersions: [v1], resources: [rolebindings], operations: [CREATE] }
  matchConditions:
    - name: controller
      expression: request.userInfo.username == "system:serviceaccount:{{ .Release.Namespace }}:firedrill-controller"
  variables:
    - name: metadata
      expression: "request.operation == 'CREATE' ? object.metadata : oldObject.metadata"
  validations:
    - expression: request.resource.resource != "namespaces" || variables.metadata.name.startsWith("firedrill-run-")
      message: firedrill creates and deletes only namespaces named firedrill-run-*
    - expression: request.resource.resource != "rolebindings" || request.namespace.startsWith("firedrill-run-")
      message: firedrill binds roles only in namespaces named firedrill-run-*
    - expression: >-
        request.resource.resource != "nodes" || "firedrill.run" in variables.metadata.labels ||
        variables.metadata.labels[?"firedrill.drain"].orValue("") == "allowed"
      message: firedrill changes only nodes with the label firedrill.drain=allowed
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: { name: {{ $name }} }
spec: { policyName: {{ $name }}, validationActions: [Deny] }
