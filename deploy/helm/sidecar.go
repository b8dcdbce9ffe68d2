// Package helm contains the Helm chart that deploys a worker with its sidecar. It embeds the
// chart's definition of the sidecar container, for use by `fencerider inject`.
package helm

import _ "embed" // for go:embed

// Sidecar is the definition of the sidecar in a Kubernetes pod, as YAML with placeholders. The Helm
// chart and `fencerider inject` both use this one definition.
//
//go:embed fencerider/sidecar.yaml
var Sidecar string
