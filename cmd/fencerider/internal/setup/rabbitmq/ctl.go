package rabbitmq

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/starintel/fencerider/proxy/display"
)

// Ctl is rabbitmqctl. It is used like the scripts in deploy/rabbitmq use it, in one way for all versions:
//
//   - Exports and imports of definitions fail on some healthy brokers, so it runs neither.
//   - From RabbitMQ 3.12 on, add_user reads a password only if the command has no option.
//   - Debian's rabbitmqctl, sudo -i and ssh pass the arguments through a second shell. So patterns and the names of queues
//     travel as numbers or in base64, in a program, which has one line.
type Ctl struct {
	// Line is a command such as "sudo rabbitmqctl". Spaces separate its words.
	Line    string
	Environ []string
}

// command returns the program with further arguments. It stays in the foreground, where sudo can ask for its password.
func (c Ctl) command(ctx context.Context, args ...string) *exec.Cmd {
	words := strings.Fields(c.Line)
	if slices.ContainsFunc(words, isSSH) {
		args = quoteForShell(args)
	}
	words = append(words, args...)
	if path, err := exec.LookPath(words[0]); err == nil && lacksShebang(path) {
		words = slices.Concat([]string{"bash", path}, words[1:])
	}
	cmd := exec.CommandContext(ctx, words[0], words[1:]...)
	cmd.Env, cmd.WaitDelay = c.Environ, time.Second
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) } // sudo passes this signal on
	return cmd
}

// maxArgument is Linux's limit for one argument of a command. It allows about 600 queues in one call.
const maxArgument = 128 << 10

// eval runs a program of Erlang, and calls each with every line of its output.
//
// A script can hide ssh. The shell behind it stops at the program's first parenthesis, before it has run anything of that
// line. The program is then sent again, in quotes.
func (c Ctl) eval(ctx context.Context, each func(line string), program string) error {
	const syntaxErrorOfShell = 2
	line, hasRun := strings.TrimSpace(lineBreakAndComments.ReplaceAllString(program, " ")), false
	if len(line) >= maxArgument {
		return fmt.Errorf("the request for rabbitmqctl has %d KiB, but a command's argument must be under %d KiB. "+
			"Name fewer queues at a time, or use --rabbitmq-management-url", len(line)>>10, maxArgument>>10)
	}
	err := c.run(ctx, "", func(said string) { hasRun = true; each(said) }, "eval", line)
	if exit, failed := errors.AsType[*exec.ExitError](err); failed && exit.ExitCode() == syntaxErrorOfShell && !hasRun {
		return c.run(ctx, "", each, "eval", display.ShellQuoted(line))
	}
	return err
}

// lineBreakAndComments matches the end of a line of Erlang, and the lines of comment behind it.
var lineBreakAndComments = regexp.MustCompile(`\n(\s|%%.*)*`)

// isSSH reports whether a word is the command ssh, which joins its arguments for the shell of another machine.
func isSSH(word string) bool { return filepath.Base(word) == "ssh" }

func quoteForShell(args []string) (quoted []string) {
	for _, arg := range args {
		quoted = append(quoted, display.ShellQuoted(arg))
	}
	return quoted
}

// lacksShebang reports whether a program is a script without "#!", which a shell runs and the kernel refuses.
func lacksShebang(path string) bool {
	file, err := os.Open(path)
	if err != nil {
		return false
	}
	defer func() { _ = file.Close() }()
	head, _ := io.ReadAll(io.LimitReader(file, 80))
	isBinary := slices.Contains(head, 0)
	return !isBinary && !bytes.HasPrefix(head, []byte("#!"))
}

// managementHint ends the message of a rabbitmqctl that has failed.
const managementHint = "Without it, name --rabbitmq-management-url"

// ErrCtlUnavailable says that rabbitmqctl is missing, or does not reach a broker.
var ErrCtlUnavailable = errors.New("--rabbitmqctl or RABBITMQCTL must reach a running RabbitMQ, as in 'sudo rabbitmqctl'. " + managementHint)

var errNoResult = fmt.Errorf("rabbitmqctl eval has printed no result; %w", ErrCtlUnavailable)

// dataLine matches a line with the fields of a [row], which is no reason for an error.
var dataLine = regexp.MustCompile(`^[a-z]+,\S`)

// prefixBuffer keeps the start of what is written to it.
type prefixBuffer []byte

func (h *prefixBuffer) Write(p []byte) (int, error) {
	const size = 2000
	*h = append(*h, p[:min(len(p), size-len(*h))]...)
	return len(p), nil
}

// rejectionExitCodes are the exit codes of a rabbitmqctl that has run, and has refused its input or passed the broker's error on.
var rejectionExitCodes = []int{64, 65, 67, 70}

// run runs a subcommand, and calls each with every line of its output. An error has rabbitmqctl's reason, without the password.
func (c Ctl) run(ctx context.Context, password string, each func(line string), args ...string) error {
	const maxLine = 32 << 20 // a line has one policy, argument or permission
	var reason prefixBuffer
	cmd, last := c.command(ctx, args...), ""
	cmd.Stdin, cmd.Stderr = strings.NewReader(password), &reason
	output, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err == nil {
		// A child of a wrapper can outlive the wrapper, and keep the pipe open.
		defer context.AfterFunc(ctx, func() { _ = output.Close() })()
		lines := bufio.NewScanner(output)
		for lines.Buffer(nil, maxLine); lines.Scan(); {
			if line := lines.Text(); line != "" {
				each(line)
				if !dataLine.MatchString(line) {
					last = line
				}
			}
		}
		_ = output.Close() // a line that was too long has ended the reading
		err = errors.Join(cmd.Wait(), lines.Err())
	}
	if err == nil || ctx.Err() != nil {
		return ctx.Err()
	}
	said := strings.TrimSpace(string(reason) + "\n" + last)
	if password != "" {
		said = strings.ReplaceAll(said, password, "PASSWORD")
	}
	err = fmt.Errorf("rabbitmqctl %s has failed (%w)%s", args[0], err, strings.TrimSuffix(": "+reasonIn(said), ": "))
	switch {
	case !slices.Contains(rejectionExitCodes, cmd.ProcessState.ExitCode()):
		return fmt.Errorf("%w; %w", err, ErrCtlUnavailable)
	case args[0] == "eval":
		return fmt.Errorf("%w. %s", err, managementHint)
	}
	return err
}

// errorParagraph matches rabbitmqctl's own statement of an error. Pages of diagnostics can follow.
var errorParagraph = regexp.MustCompile(`(?m)^Error\b(.*:\n+)?.*(\n.+)*`)

// reasonIn reduces the output of a failed rabbitmqctl to one line.
func reasonIn(output string) string {
	reason := cmp.Or(errorParagraph.FindString(output), output)
	reason, _, _ = strings.Cut(reason, " Please see diagnostics")
	return strings.TrimSuffix(oneLine(reason), ".")
}

// oneLine joins the lines of a text, and shortens it to 300 characters.
func oneLine(text string) string {
	return fmt.Sprintf("%.300s", strings.Join(strings.Fields(text), " "))
}

func ignore(string) {}

// erlangBinaries writes texts as numbers, so that no name needs quoting.
func erlangBinaries(texts ...string) string {
	binaries := make([]string, len(texts))
	for i, text := range texts {
		binaries[i] = strings.NewReplacer("[", "<<", "]", ">>", " ", ",").Replace(fmt.Sprintf("%d", []byte(text)))
	}
	return strings.Join(binaries, ",")
}

// permissionsProgram prints all permissions, if a virtual host exists. list_permissions would print them in the encoding of
// the locale, which loses letters.
const permissionsProgram = `case rabbit_vhost:exists(%s) of
  false -> no_such_vhost;
  true ->
    Fields = fun(Row) -> [base64:encode(proplists:get_value(Name, Row)) || Name <- [user, vhost, configure, write, read]] end,
    [io:format("permission,~s,~s,~s,~s,~s~n", Fields(Row)) || Row <- rabbit_auth_backend_internal:list_permissions()],
    ok
end.`

// readUsers returns the users and their permissions. It fails without the virtual host.
func (c Ctl) readUsers(ctx context.Context, b Broker, vhost string) (*Definitions, error) {
	var d Definitions
	err := b.withTimeout(ctx, func(ctx context.Context) error {
		return c.run(ctx, "", func(line string) {
			name, _, _ := strings.Cut(line, "\t")
			d.Users = append(d.Users, account{Name: name})
		}, "list_users", "-q", "--no-table-headers")
	})
	if err != nil {
		return nil, err
	}

	// Without the program's value, a missing line could be a permission that the setup would replace.
	result := errNoResult
	err = b.withTimeout(ctx, func(ctx context.Context) error {
		return c.eval(ctx, func(line string) {
			if m, isPermission := parsePermission(line); isPermission {
				d.Permissions = append(d.Permissions, m)
			} else if line == "no_such_vhost" {
				result = noVHost(vhost)
			} else if line == "ok" {
				result = nil
			}
		}, fmt.Sprintf(permissionsProgram, erlangBinaries(vhost)))
	})
	return &d, cmp.Or(err, result)
}

// parsePermission reads a line of permissionsProgram. Erlang prints its warnings there, too.
func parsePermission(line string) (m permission, isPermission bool) {
	fields := strings.Split(line, ",")
	if len(fields) != 6 || fields[0] != "permission" {
		return m, false
	}
	for i, into := range []*string{&m.User, &m.VHost, &m.Configure, &m.Write, &m.Read} {
		text, err := base64.StdEncoding.DecodeString(fields[i+1])
		if err != nil {
			return m, false
		}
		*into = string(text)
	}
	return m, true
}

// addUsers returns a line for each user that it has created, also with an error.
func (c Ctl) addUsers(ctx context.Context, b Broker, added Definitions) (made *plan, err error) {
	made = &plan{}
	for _, u := range added.Users {
		add := func(ctx context.Context) error { return c.run(ctx, u.Password, ignore, "add_user", u.Name) }
		if err := b.withTimeout(ctx, add); err != nil {
			return made, fmt.Errorf("%w\nthe user %s was not created. If no password has arrived: rabbitmqctl needs standard input, as with docker exec -i, "+
				"and no option; RABBITMQ_NODENAME names another node", err, u.Name)
		}
		made.logUserCreated(u.Name)
	}
	for _, m := range added.Permissions {
		texts := erlangBinaries(m.User, m.VHost, m.Configure, m.Write, m.Read, "fencerider")
		permit := func(ctx context.Context) error {
			return c.eval(ctx, ignore, "ok = rabbit_auth_backend_internal:set_permissions("+texts+").")
		}
		if err := b.withTimeout(ctx, permit); err != nil {
			return made, err
		}
	}
	return made, nil
}
