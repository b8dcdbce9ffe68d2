package valkey

import (
	"context"
	"io"
	"os"
	"regexp"
	"strings"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/change"
)

// Unsaved has the lines that a file of Valkey needs, so that the changes outlast a restart.
type Unsaved struct {
	File, Reason string
	Lines        []string
	// EnablesAppendOnly is set if a restart without the lines leaves an outdated append-only file.
	EnablesAppendOnly bool
}

// save lets Valkey write its files where that is safe.
func (p *Plan) save(ctx context.Context, log change.Log) (unsaved []Unsaved) {
	write := func(file string, command ...string) (problem string) {
		if log.Make(func() error { return p.run(ctx, command...) }, "saved the changes in %s", file) != nil {
			return "Valkey cannot write it"
		}
		return ""
	}
	conf, aclFile := Unsaved{File: p.state["config_file"], Reason: p.rewriteRisk(ctx)}, p.present["aclfile"]
	isChanged := aclFile == ""
	for _, s := range p.wanted {
		conf.Lines = append(conf.Lines, s.name+" "+s.value)
		isChanged = isChanged || p.present[s.name] != s.value
	}
	if aclFile == "" {
		conf.Lines = append(conf.Lines, p.user.line())
	} else if problem := write(aclFile, "ACL", "SAVE"); problem != "" {
		unsaved = append(unsaved, Unsaved{File: aclFile, Reason: problem, Lines: []string{p.user.line()}})
	}
	if conf.Reason == "" {
		conf.Reason = write(conf.File, "CONFIG", "REWRITE")
	}
	if conf.Reason == "" && aclFile == "" {
		log.Say("the line \"user default\" in that file overrides requirepass, so change that user's password there")
	}
	switch {
	case conf.Reason == "" || !isChanged:
	case log.DryRun:
		// The lines have the hash of a password that a dry run does not keep.
		log.Say("you would have to add some lines to %s, since %s", conf.File, conf.Reason)
	default:
		conf.EnablesAppendOnly = p.present["appendonly"] == "no"
		unsaved = append(unsaved, conf)
	}
	return unsaved
}

var includeLine = regexp.MustCompile(`(?im)^\s*["']?include["']?\s`)

// rewriteRisk returns why CONFIG REWRITE may keep Valkey from starting, or nothing.
//
// That command writes each module into the main file, and each user unless there is an ACL file. Valkey does not start if an
// included file or its command line declares one of them, too. No command shows where they were declared.
func (p *Plan) rewriteRisk(ctx context.Context) string {
	const risk = " may come from an included file or the command line, and Valkey would not start with a second copy"
	if p.hasModules(ctx) {
		return "its modules" + risk
	}
	if p.present["aclfile"] != "" {
		return ""
	}
	file := readIfLocal(p.state["config_file"])
	for _, rules := range p.users {
		// Valkey has started, so a user of the main file is declared nowhere else.
		name := regexp.QuoteMeta(strings.Fields(rules)[1])
		isInFile := regexp.MustCompile(`(?m)^\s*["']?(?i:user)["']?\s+["']?` + name + `["']?\s`).MatchString(file)
		isImplied := p.comesFromRequirepass(rules) && !includeLine.MatchString(file)
		if !isInFile && !isImplied {
			return "its users" + risk
		}
	}
	return ""
}

// comesFromRequirepass reports whether a line of ACL LIST is the user that the setting requirepass gives.
func (p *Plan) comesFromRequirepass(rules string) bool {
	given := regexp.MustCompile(`^user default on (sanitize-payload )?#` + hashOf(p.present["requirepass"]) + ` ~\* &\* (alldbs )?\+@all$`)
	return given.MatchString(rules)
}

// hasModules is also true if the server does not say. From 9.1 on, Valkey lists its own Lua as a module.
func (p *Plan) hasModules(ctx context.Context) bool {
	reply, err := p.ask(ctx, "MODULE", "LIST")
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

const maxFile = 4 << 20

// readIfLocal returns the server's file if this machine has it, and otherwise nothing.
func readIfLocal(path string) string {
	if about, err := os.Stat(path); err != nil || !about.Mode().IsRegular() {
		return ""
	}
	file, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer func() { _ = file.Close() }()
	text, _ := io.ReadAll(io.LimitReader(file, maxFile))
	return string(text)
}
