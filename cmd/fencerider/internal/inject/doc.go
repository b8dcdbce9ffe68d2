// Package inject adds the sidecar to the workloads in Kubernetes manifests, and takes it out again. It edits YAML as
// a tree of nodes, so comments and unknown fields stay. It never talks to a cluster.
//
// The input is YAML or JSON from files of up to 32 MiB, directories or standard input. The workloads are Deployment, StatefulSet,
// DaemonSet, ReplicaSet, Job, CronJob, ScaledJob and Pod. Taking the sidecar out keeps the annotations with the user's flags.
//
// The chart's sidecar.yaml defines the additions to a pod. The annotations of a workload hold its [Options], and one
// more annotation records the values that were replaced. So a second run needs no flags and changes nothing.
//
// The output goes to `kubectl apply`, which removes only fields that an earlier apply has set. For a workload that
// comes from a cluster, a field that has to go is therefore written as null.
//
// A new token for the probes is a hash of the workload's name, its containers and, in a cluster, its uid. The chart's
// token is a hash of the release, its settings and the secret's uid. Without a token, a sidecar in a pod or with "admin" in
// FENCERIDER_EXPOSE trusts the User-Agent of a probe, with a warning.
//
// When a worker uses up the whole grace period, its sidecar has two seconds left. Writes that are unfinished by then
// are in the commit log, and other sidecars finish them.
//
// Aliases are expanded, and fields that the cluster has added are dropped.
//
// # Addresses
//
// A URL is found by its value, also after references to other variables are expanded. A host is found by the name of its
// variable, or by its port. Unless a flag names it, a host stays as it is, with a warning:
//
//   - if the command or other variables use it with TLS or with another port, such as that of the management API;
//   - if another variable names a different host of the same kind of server, or has its URL in a secret;
//   - if it comes from a secret and has no variable for its port, since it may be a URL;
//   - if the workload has a sidecar already, and the host was not redirected then.
//
// A variable that a flag names gets a URL, unless its name, a port or a dotted value shows that it holds a host. A flag that
// names a user or a password is refused. [Injector.Report] says what was redirected, so that the user can check each guess.
//
// # Workloads that are refused
//
// deploy/kubernetes/README.md#what-inject-changes lists these workloads.
package inject
