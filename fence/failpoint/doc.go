// Package failpoint lets tests pause the process at the points in the code where a stall or a crash
// is most dangerous.
//
// Without the build tag "failpoint", every function is empty and is compiled away. With the tag, a
// test arms a failpoint by creating a file, and the process blocks at that failpoint until the test
// releases it. In the meantime, the test can suspend the process, kill it, or cut its network
// connections.
//
// Never build a release with this tag. The version string of a binary shows whether the tag was
// set.
package failpoint
