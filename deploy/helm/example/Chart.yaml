# helm install --dependency-update crawler deploy/helm/example --set-file fencerider.policy=policy.yaml
apiVersion: v2
name: example
description: A queue worker that takes its sidecar from the chart fencerider
version: 0.1.0
dependencies:
  - {name: fencerider, version: ">=0.0.0-0", repository: "file://../fencerider"}
