# Two authorities, so that the key of an agent or generator cannot be used to call another one.
{{- $controllerCa := genCA "firedrill-controller-ca" 3650 }}
{{- $workerCa := genCA "firedrill-worker-ca" 3650 }}
{{- $controller := genSignedCert "firedrill-controller" nil nil 3650 $controllerCa }}
{{- $worker := genSignedCert "firedrill-worker" nil (list "firedrill-worker") 3650 $workerCa }}
apiVersion: v1
kind: Secret
metadata: { name: firedrill-controller }
data:
  token: {{ randAlphaNum 48 | b64enc }}
  tls.crt: {{ $controller.Cert | b64enc }}
  tls.key: {{ $controller.Key | b64enc }}
  ca.crt: {{ $workerCa.Cert | b64enc }}
---
apiVersion: v1
kind: Secret
metadata: { name: firedrill-worker }
data:
  tls.crt: {{ $worker.Cert | b64enc }}
  tls.key: {{ $worker.Key | b64enc }}
  ca.crt: {{ $controllerCa.Cert | b64enc }}
