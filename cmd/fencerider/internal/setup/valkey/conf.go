package valkey

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// directive is a line of one of Valkey's files, without quotes.
type directive struct {
	setting
	file string
}

// conf is what this machine can read of a file of Valkey and of the files that it includes.
type conf struct {
	directives []directive
	// unreadable has the files that are elsewhere, or closed to this user.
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
	// A relative path depends on the server's working directory.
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

// hasUser reports whether the files declare a user with its password.
func (c conf) hasUser(u User) bool {
	return slices.ContainsFunc(c.directives, func(d directive) bool {
		return d.name == "user" && strings.HasPrefix(d.value, u.Name+" ") && strings.Contains(d.value, hashOf(u.Password))
	})
}

// defaults are those of Valkey, for the settings that sidecars need.
var defaults = map[string]string{"appendonly": "no", "appendfsync": "everysec", "maxmemory-policy": "noeviction"}

// isSafe reports whether sidecars accept a setting.
func (s setting) isSafe() bool {
	safe := map[string][]string{"appendonly": {"yes"}, "appendfsync": {"always", "everysec"}, "maxmemory-policy": {"noeviction"}}[s.name]
	return safe == nil || slices.Contains(safe, strings.ToLower(s.value))
}

// atNextStart returns the line that decides a setting, which is the last one. rewritten names the main file after CONFIG
// REWRITE. That command keeps the first line of a setting there, or appends one unless the value is the default.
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
