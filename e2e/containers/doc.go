// Package containers builds the Dockerfile from the files of a release, and runs the sidecars and workers of deploy/compose.yaml
// in those images. It needs root and buildah, but no Docker and no registry.
//
// The tests do the work of Compose. They take commands, variables, users, volumes and ports from the compose file. Each container
// has its own root directory and processes, and each pod its own network, in which the names of the servers lead to the
// servers of the tests. The base images are stand-ins, which testdata/bases.sh creates from this machine's programs.
//
// With the build tag gateoff, the sidecars are built without their gate, and TestComposeFile must fail.
package containers
