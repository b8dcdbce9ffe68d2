// Package nemesis runs workers under random faults, on single servers and on clusters, and judges what the
// stores hold afterwards. Each checker has a test that plants what the checker must find.
package nemesis
