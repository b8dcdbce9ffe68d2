// Package containers builds the Dockerfile from a release's files, and runs the sidecars and
// workers of deploy/compose.yaml in the resulting images. It needs root and buildah, but neither
// Docker nor an image registry.
//
// The tests stand in for Docker Compose, and read commands, environment variables, users, volumes
// and ports from the compose file. Each container has its own root directory and processes. Each
// pod has its own network, in which the servers' host names resolve to the test servers. The base
// images are substitutes that testdata/bases.sh assembles from this machine's programs.
//
// With the build tag gateoff, the sidecars are built with fencing disabled, and TestComposeFile
// must fail.
package containers
