// Package systemd boots Debian's systemd in QEMU, without root or KVM, and runs the units of deploy/systemd there with the
// real binary. The servers stay outside. `deploy/services.sh tools` installs QEMU, and the test unpacks the rest in .cache/guest.
package systemd
