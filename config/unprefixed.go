package config

// MissingPrefixHints has a line for each server whose address is in the worker's variable, but not in the sidecar's setting.
func MissingPrefixHints(environ []string) (lines []string) {
	for _, name := range []string{"COUCHDB_URL", "AMQP_URL"} {
		if Lookup(environ, name) != "" && Lookup(environ, Prefix+name) == "" {
			lines = append(lines, Prefix+name+": is not set; give it the address in "+name+", which only `fencerider dev` reads")
		}
	}
	return lines
}
