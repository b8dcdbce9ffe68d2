// Package release holds this version to the interface and the stored data of every recorded release, and runs
// sidecars of several versions side by side.
package release
