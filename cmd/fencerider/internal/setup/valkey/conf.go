package valkey

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// directive is one line of a Valkey configuration or ACL file, with quotes removed.
type directive struct {
	setting
	file string
}

// conf holds the directives of a Valkey configuration or ACL file and of the files it includes, as
// far as they can be read from this machine.
type conf struct {
	directives []directive
	// unreadable lists the files that couldn't be read, for example because they are on another
	// machine or the current user lacks permission.
	unreadable []string
}

var directiveLine = regexp.MustCompile(`(?m)^[ \t]*([^#\s]\S*)[ \t]+(.*\S)`)

func readConf(path string) (c conf) {
	c.read(path, 0)
	return c
}

func (c *conf) read(path string, depth int) {
	const maxFile, maxDepth = 4 << 20, 8
	raw, err := []byte(nil), fs.ErrInvalid
	if about, _ := os.Stat(path); about != nil && about.Mode().IsRegular() && about.Size() <= maxFile && depth < maxDepth {
		raw, err = os.ReadFile(path)
	}
	// Treat a relative path as unreadable, because Valkey resolves it against its own working
	// directory.
	if err != nil || !filepath.IsAbs(path) {
		c.unreadable = append(c.unreadable, path)
		return
	}
	for _, m := range directiveLine.FindAllStringSubmatch(strings.NewReplacer(`"`, "", "'", "").Replace(string(raw)), -1) {
		d := directive{setting{strings.ToLower(m[1]), m[2]}, path}
		c.directives = append(c.directives, d)
		if d.name != "include" {
			continue
		}
		included, _ := filepath.Glob(d.value)
		if included == nil {
			included = []string{d.value}
		}
		for _, file := range included {
			c.read(file, depth+1)
		}
	}
}

// hasUser reports whether the files declare the user u with u's password hash.
func (c conf) hasUser(u User) bool {
	return slices.ContainsFunc(c.directives, func(d directive) bool {
		return d.name == "user" && strings.HasPrefix(d.value, u.Name+" ") && strings.Contains(d.value, hashOf(u.Password))
	})
}

// defaults holds Valkey's default values for the settings that sidecars depend on.
var defaults = map[string]string{"appendonly": "no", "appendfsync": "everysec", "maxmemory-policy": "noeviction"}

// isSafe reports whether sidecars accept this value of a Valkey setting.
func (s setting) isSafe() bool {
	safe := map[string][]string{"appendonly": {"yes"}, "appendfsync": {"always", "everysec"}, "maxmemory-policy": {"noeviction"}}[s.name]
	return safe == nil || slices.Contains(safe, strings.ToLower(s.value))
}

// atNextStart returns the directive that will determine setting s when Valkey next starts, which is
// the last directive with that name.
//
// If rewritten is the path of the main configuration file, the result accounts for CONFIG REWRITE.
// That command updates the setting's first line in the main file and drops the others. If the file
// has no such line, it appends one unless the value is the default.
func (c conf) atNextStart(s setting, rewritten string) directive {
	last, isInMain := directive{setting: setting{s.name, defaults[s.name]}}, false
	for _, d := range c.directives {
		switch {
		case d.name != s.name:
		case d.file != rewritten:
			last = d
		case !isInMain:
			last, isInMain = directive{s, rewritten}, true
		}
	}
	if rewritten != "" && !isInMain && s.value != defaults[s.name] {
		return directive{s, rewritten}
	}
	return last
}
