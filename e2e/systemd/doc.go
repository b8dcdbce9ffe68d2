// Package systemd tests the unit files in deploy/systemd with the real binary. It boots Debian's
// systemd in a QEMU virtual machine, which needs neither root nor KVM. Valkey, CouchDB and RabbitMQ
// run on the host. `deploy/services.sh tools` installs QEMU, and the test unpacks the guest's files
// into .cache/guest.
package systemd
