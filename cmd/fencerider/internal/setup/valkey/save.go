package valkey

import (
	"context"
	"regexp"
	"slices"
	"strings"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/change"
)

// Unsaved has the lines that a file of Valkey needs, so that the changes outlast a restart.
type Unsaved struct {
	File, Reason string
	Lines        []string
	// EnablesAppendOnly is set if a restart without the lines leaves an outdated append-only file.
	EnablesAppendOnly bool
	// IsUnreadable is set if this user cannot read the file, or one that it includes. It may then have the lines.
	IsUnreadable bool
	// WasPrinted is set if an earlier setup has printed the lines, and Valkey has not restarted since.
	WasPrinted bool
}

// save lets Valkey write its files where that is safe. It returns the lines that the files still lack.
func (p *Plan) save(ctx context.Context, log change.Log) (unsaved []Unsaved) {
	write := func(file string, command ...string) (problem string) {
		if log.Apply(func() error { return p.run(ctx, command...) }, "saved the changes in %s", file) != nil {
			return "Valkey cannot write it"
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

// lacksUser is false for a user that has outlasted a restart. Valkey does not start with a second line for a user.
func (p *Plan) lacksUser(files conf) bool {
	isInHiddenFile := p.KeepsUser && files.unreadable != nil
	return !isInHiddenFile && !files.hasUser(p.user)
}

// missingLines returns the lines for a main file that Valkey has not written, or nil if that file needs none.
func (p *Plan) missingLines(files conf) (lines []string) {
	isLacking := false
	for _, s := range p.wanted {
		d := files.atNextStart(s, "")
		isDeclared := d.file != "" && d.isSafe() && d.value != "0"
		hasValue := d.value == s.value || s.name == "maxmemory" // a size has several spellings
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

// overridden returns the lines that included files need after CONFIG REWRITE. It warns of the files that it cannot check.
func (p *Plan) overridden(files conf, log change.Log) (unsaved []Unsaved) {
	if p.currentConfig["aclfile"] == "" {
		log.Printf("the line \"user default\" in that file overrides requirepass, so change that user's password there")
	}
	if files.unreadable != nil {
		log.Printf("warning: cannot read %s. An include, the command line, or a chart that writes Valkey's files at each start can undo "+
			"these changes; see docs/setup.md#valkeys-files", strings.Join(files.unreadable, ", "))
	}
	for _, s := range p.wanted {
		if d := files.atNextStart(s, p.state["config_file"]); !d.isSafe() {
			unsaved = append(unsaved, Unsaved{
				File: d.file, Reason: "Valkey writes no included file, and this one sets " + d.name + " " + d.value,
				Lines: []string{s.name + " " + s.value}, EnablesAppendOnly: s.name == "appendonly",
			})
		}
	}
	return unsaved
}

// rewriteRisk returns why CONFIG REWRITE may keep Valkey from starting, or nothing.
//
// That command writes each module into the main file, and each user unless there is an ACL file. Valkey does not start if an
// included file or its command line declares one of them, too. No command shows where they were declared.
func (p *Plan) rewriteRisk(ctx context.Context, files conf) string {
	const risk = " may come from an included file or the command line, and Valkey would not start with a second copy"
	if p.hasModules(ctx) {
		return "its modules" + risk
	}
	if p.currentConfig["aclfile"] != "" {
		return ""
	}
	main := p.state["config_file"]
	hasInclude := slices.ContainsFunc(files.directives, func(d directive) bool { return d.name == "include" })
	for _, rules := range p.users {
		// Valkey has started, so a user of the main file is declared nowhere else.
		name := strings.Fields(rules)[1]
		declares := func(d directive) bool { return d.name == "user" && strings.Fields(d.value)[0] == name }
		i := slices.IndexFunc(files.directives, declares)
		isInFile := i >= 0 && files.directives[i].file == main
		isUnsaved := i < 0 && name == p.user.Name && files.unreadable == nil // an earlier run of this setup has created it
		mayHideDefault := hasInclude || p.currentConfig["requirepass"] == "" && files.unreadable != nil
		isImplied := p.comesFromRequirepass(rules) && !mayHideDefault
		if !isInFile && !isUnsaved && !isImplied {
			return "its users" + risk
		}
	}
	return ""
}

// comesFromRequirepass reports whether a line of ACL LIST is the user that the setting requirepass gives, or its absence.
func (p *Plan) comesFromRequirepass(rules string) bool {
	password := `(sanitize-payload )?#` + hashOf(p.currentConfig["requirepass"])
	if p.currentConfig["requirepass"] == "" {
		password = `nopass( sanitize-payload)?`
	}
	given := regexp.MustCompile(`^user default on ` + password + ` ~\* &\* (alldbs )?\+@all$`)
	return given.MatchString(rules)
}

// hasModules is also true if the server does not say. From 9.1 on, Valkey lists its own Lua as a module.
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
