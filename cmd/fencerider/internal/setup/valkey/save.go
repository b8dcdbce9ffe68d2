package valkey

import (
	"context"
	"regexp"
	"slices"
	"strings"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/change"
)

// Unsaved describes the lines that an operator must add to a Valkey configuration or ACL file so
// that setup's changes survive a restart.
type Unsaved struct {
	File, Reason string
	Lines        []string
	// EnablesAppendOnly is set if Lines turns on appendonly. If Valkey restarts before the lines
	// are added, the append-only file on disk becomes outdated.
	EnablesAppendOnly bool
	// IsUnreadable is set if the current user can't read File or a file that it includes, in which
	// case the lines may already be there.
	IsUnreadable bool
	// WasPrinted is set if an earlier run of setup already printed the lines and Valkey hasn't
	// restarted since.
	WasPrinted bool
}

// save persists the changes with ACL SAVE and, if it is safe, CONFIG REWRITE. It returns the lines
// that the operator must still add by hand.
func (p *Plan) save(ctx context.Context, log change.Log) (unsaved []Unsaved) {
	write := func(file string, command ...string) (problem string) {
		if log.Apply(func() error { return p.run(ctx, command...) }, "saved the changes in %s", file) != nil {
			return "Valkey cannot write to the file"
		}
		return ""
	}
	wasPrinted := p.HasUser && !p.hasRestarted
	if aclFile := p.currentConfig["aclfile"]; aclFile != "" {
		problem, users := write(aclFile, "ACL", "SAVE"), readConf(aclFile)
		if problem != "" && p.lacksUser(users) {
			unsaved = append(unsaved, Unsaved{
				File: aclFile, Reason: problem, Lines: []string{p.user.line()}, IsUnreadable: users.unreadable != nil, WasPrinted: wasPrinted,
			})
		}
	}

	files := readConf(p.state["config_file"])
	main := Unsaved{File: p.state["config_file"], IsUnreadable: files.unreadable != nil, WasPrinted: wasPrinted}
	if main.Reason = p.rewriteRisk(ctx, files); main.Reason == "" {
		main.Reason = write(main.File, "CONFIG", "REWRITE")
	}
	if main.Reason == "" {
		unsaved = append(unsaved, p.overridden(files, log)...)
	} else if main.Lines = p.missingLines(files); main.Lines != nil {
		main.EnablesAppendOnly = slices.Contains(p.Changed, "appendonly") && slices.Contains(main.Lines, "appendonly yes")
		unsaved = append(unsaved, main)
	}
	return unsaved
}

// lacksUser reports whether the sidecars' user must still be added to Valkey's configuration or ACL
// files. If the user has survived a restart and some file is unreadable, the user is assumed to be
// declared in that file. Declaring a user twice would prevent Valkey from starting.
func (p *Plan) lacksUser(files conf) bool {
	isInHiddenFile := p.KeepsUser && files.unreadable != nil
	return !isInHiddenFile && !files.hasUser(p.user)
}

// missingLines returns the lines to add to the main configuration file when CONFIG REWRITE was
// skipped or failed. It returns nil if the file needs no changes.
func (p *Plan) missingLines(files conf) (lines []string) {
	isLacking := false
	for _, s := range p.wanted {
		d := files.atNextStart(s, "")
		isDeclared := d.file != "" && d.isSafe() && d.value != "0"
		// sizes can be written in different units, so accept any
		hasValue := d.value == s.value || s.name == "maxmemory"
		if !isDeclared || !hasValue || files.unreadable != nil {
			lines = append(lines, s.name+" "+s.value)
		}
		isLacking = isLacking || slices.Contains(p.Changed, s.name) && !isDeclared
	}
	if p.currentConfig["aclfile"] == "" && p.lacksUser(files) {
		return append(lines, p.user.line())
	}
	if !isLacking {
		return nil
	}
	return lines
}

// overridden returns the lines to add to included files whose settings would override the result of
// CONFIG REWRITE. It prints a warning about any file that it can't read.
func (p *Plan) overridden(files conf, log change.Log) (unsaved []Unsaved) {
	if p.currentConfig["aclfile"] == "" {
		log.Printf("the \"user default\" line in Valkey's configuration file now overrides requirepass; " +
			"to change that user's password, edit that line")
	}
	if files.unreadable != nil {
		log.Printf("warning: cannot read %s. An included file, a command-line option, or a Helm chart that regenerates "+
			"Valkey's configuration at startup could undo "+
			"these changes; see docs/setup.md#valkeys-files", strings.Join(files.unreadable, ", "))
	}
	for _, s := range p.wanted {
		if d := files.atNextStart(s, p.state["config_file"]); !d.isSafe() {
			unsaved = append(unsaved, Unsaved{
				File: d.file, Reason: "CONFIG REWRITE does not update included files, and this file sets " + d.name + " " + d.value,
				Lines: []string{s.name + " " + s.value}, EnablesAppendOnly: s.name == "appendonly",
			})
		}
	}
	return unsaved
}

// rewriteRisk returns the reason why CONFIG REWRITE might prevent Valkey from starting again, or ""
// if the rewrite is safe.
//
// CONFIG REWRITE writes every loaded module to the main configuration file, and also every user
// unless there is an ACL file. Valkey then fails to start if an included file or the command line
// declares the same module or user. No Valkey command shows where they were declared.
func (p *Plan) rewriteRisk(ctx context.Context, files conf) string {
	const risk = " may be declared in an included file or on the command line, " +
		"and Valkey would fail to start if CONFIG REWRITE declared them again"
	if p.hasModules(ctx) {
		return "Valkey's modules" + risk
	}
	if p.currentConfig["aclfile"] != "" {
		return ""
	}
	main := p.state["config_file"]
	hasInclude := slices.ContainsFunc(files.directives, func(d directive) bool { return d.name == "include" })
	for _, rules := range p.users {
		// A user declared in the main file can't also be declared elsewhere, or Valkey wouldn't
		// have started.
		name := strings.Fields(rules)[1]
		declares := func(d directive) bool { return d.name == "user" && strings.Fields(d.value)[0] == name }
		i := slices.IndexFunc(files.directives, declares)
		isInFile := i >= 0 && files.directives[i].file == main
		isUnsaved := i < 0 && name == p.user.Name && files.unreadable == nil // created by an earlier run of setup
		mayHideDefault := hasInclude || p.currentConfig["requirepass"] == "" && files.unreadable != nil
		isImplied := p.comesFromRequirepass(rules) && !mayHideDefault
		if !isInFile && !isUnsaved && !isImplied {
			return "Valkey's users" + risk
		}
	}
	return ""
}

// comesFromRequirepass reports whether a line of ACL LIST is exactly the default user that Valkey
// derives from the requirepass setting, whether or not a password is set.
func (p *Plan) comesFromRequirepass(rules string) bool {
	password := `(sanitize-payload )?#` + hashOf(p.currentConfig["requirepass"])
	if p.currentConfig["requirepass"] == "" {
		password = `nopass( sanitize-payload)?`
	}
	given := regexp.MustCompile(`^user default on ` + password + ` ~\* &\* (alldbs )?\+@all$`)
	return given.MatchString(rules)
}

// hasModules reports whether Valkey has modules loaded, and assumes that it has if MODULE LIST
// fails. It ignores the built-in Lua engine, which Valkey 9.1 and later list as a module.
func (p *Plan) hasModules(ctx context.Context) bool {
	reply, err := p.call(ctx, "MODULE", "LIST")
	modules, _ := reply.ToArray()
	for _, module := range modules {
		fields, _ := module.AsMap()
		path := fields["path"]
		if text, _ := path.ToString(); text != "lua" {
			return true
		}
	}
	return err != nil
}
