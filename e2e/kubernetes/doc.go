// Package kubernetes tests the Helm chart and the output of `fencerider inject`: against the schema of the API, and by
// running their containers as processes on real servers. With the build tag cluster, it follows docs/containers.md#kubernetes
// with Helm and kubectl against a real API server.
package kubernetes
