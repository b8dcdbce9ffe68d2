// Command fencerider runs the sidecar (`fencerider run`), and provides the commands that set it up
// and inspect it. All commands are implemented in internal/cli.
package main

import "github.com/starintel/fencerider/cmd/fencerider/internal/cli"

func main() { cli.Main() }
