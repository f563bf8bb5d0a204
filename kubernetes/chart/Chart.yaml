apiVersion: v2
name: firedrill
description: The controller, node agents and load generators of firedrill's Kubernetes backend.
version: 0.1.0
# ValidatingAdmissionPolicy is stable since 1.30.
kubeVersion: ">=1.30.0-0"
