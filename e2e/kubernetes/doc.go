// Package kubernetes tests the Helm chart and the output of `fencerider inject`. It validates the
// manifests against the Kubernetes API schema, and runs their containers as local processes against
// real servers. With the build tag cluster, it also follows the steps in
// docs/kubernetes.md, using Helm and kubectl against a real API server.
package kubernetes
