// Package inject adds the sidecar to the workloads in Kubernetes manifests, and removes it again.
// It edits the YAML node tree, so comments and unknown fields are preserved. It never contacts a
// cluster.
//
// The input is YAML or JSON from files of up to 32 MiB, from directories or from standard input.
// The supported workloads are Deployment, StatefulSet, DaemonSet, ReplicaSet, Job, CronJob,
// ScaledJob and Pod.
//
// The Helm chart's sidecar.yaml defines what is added to a pod. A workload's [Options] are saved in
// its annotations, and one more annotation records the values that were replaced. Running inject
// again therefore needs no flags and changes nothing. Removing the sidecar leaves the option
// annotations in place.
//
// The output is meant for `kubectl apply`, which removes a field only if an earlier apply set it.
// If a workload was exported from a cluster, a field that has to be removed is therefore set to
// null.
//
// The worker's probes authenticate to the sidecar with a token. A new token is a hash of the
// workload's name, its containers and, if it comes from a cluster, its UID. The chart instead
// hashes the release, its settings and the secret's UID. Without a token, a sidecar that runs in a
// pod or has "admin" in FENCERIDER_EXPOSE logs a warning and trusts the probe's User-Agent.
//
// If a worker uses up the whole termination grace period, its sidecar has two seconds left to shut
// down. Writes that are still unfinished then remain in the commit log, and other sidecars finish
// them.
//
// YAML aliases are expanded, and fields that the cluster added are dropped.
//
// # Addresses
//
// An environment variable that holds a URL is recognized by its value, before or after references
// to other variables are expanded. A variable that holds a host is recognized by its name or its
// port. Unless a flag lists the variable, a host is left unchanged, with a warning, in these cases:
//
//   - The command or other variables use the host with TLS or with another port, such as the
//     management API's.
//   - Another variable points at a different host for the same type of server, or takes that
//     server's URL from a secret.
//   - The value comes from a secret and there is no matching port variable, so it may really be a
//     URL.
//   - The workload already has a sidecar, and the earlier injection didn't redirect this host.
//
// A variable that a flag lists is set to a URL, unless its name, a port or a dotted value shows
// that it holds a host. A flag that lists a username or password variable is refused.
// [Injector.Report] lists what was redirected, so that the user can check each guess.
//
// # Workloads that are refused
//
// See docs/kubernetes.md#what-inject-changes for the list.
package inject
